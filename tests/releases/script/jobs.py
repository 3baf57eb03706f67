"""Makes a release store jobs with each option that has not run yet, and records their output after a restart."""

import bz2
import json
from pathlib import Path

from cluster import Program, expect, wait_for
from fixtures import CONFIG
from recording import TIMEOUT, Recording, record

# A stored job has the absolute paths of its inputs. This one leads each process to the directory of its own run.
INPUT = "/proc/self/cwd/input"
PAYMENTS = b"ann,5\nbob,30\nann,100\ncy,7\nbob,4\ndee,12\n"
INPUTS = {
    "payments.csv": PAYMENTS,
    "header.csv": b"user,amount\n" + PAYMENTS,
    "latin1.txt": "größer\rals größer\r".encode("latin1"),
    "marked.txt": "größer als\r\ngrößer\r\n".encode("utf-16"),
    "words.bz2": bz2.compress(b"to be or not to be\n"),
}
CAT = "--mapper cat --reducer cat"
JOBS = [
    f"{CAT} -i {INPUT}/payments.csv --separator , --key-fields 2 --partition-key 1,1 -k1,1 -k2,2nr --reducers 3",
    f"sort -i {INPUT}/payments.csv --separator , -k2,2nr --reducers 1 --compress-output gzip",
    f"--mapper cat -i {INPUT}/header.csv --header --lines-per-task 4 --reducers 0",
    f"--mapper 'wc -l' -i {INPUT}/payments.csv --whole-files --split 10 --reducers 0",
    f"--mapper cat -i {INPUT}/latin1.txt --encoding latin1 --cr-ends-lines --reducers 0",
    f"wc -i {INPUT}/marked.txt -i {INPUT}/words.bz2 --reducers 1",
    f"--mapper 'echo $GREETING' --reducer cat -i {INPUT}/payments.csv --env GREETING=hello --always-separator",
]
HADOOP = f"""hadoop jar hadoop-streaming.jar -input {INPUT}/payments.csv -mapper cat -reducer cat
    -D stream.map.output.field.separator=, -D mapreduce.output.textoutputformat.separator=: -numReduceTasks 2"""
PYTHON_FILES = {
    "parsing.py": """\
def parse(line):
    user, amount = line.split(",")
    return user, int(amount)
""",
    "totals.py": """\
import os
from parsing import parse

def map(path, line):
    user, amount = parse(line)
    yield (os.path.basename(path), user), amount * int(os.environ["FACTOR"])

def reduce(key, amounts):
    yield key, sum(amounts)

combine = reduce
""",
    "kinds.py": """\
from datetime import date

def map(path, line):
    for key in ("größer", "a\\tb", 10, 9, -1, 1.5, True, None, b"bytes", date(2020, 2, 29), ("a", 1)):
        yield key, {"length": len(line)}

def reduce(key, values):
    yield key, [type(key).__name__, {value["length"] for value in values}]
    yield key, None
""",
    "rows.py": """\
def map(path, row):
    yield row
""",
    "sums.py": """\
def map(path, row):
    yield row["user"], int(row["amount"])

def reduce(user, amounts):
    yield {"user": user, "total": sum(amounts)}
""",
    "sizes.py": """\
def map_file(path, file):
    yield "bytes", len(file.read())
""",
}
TOTALS = "totals.py --file parsing.py --env FACTOR=2"
PYTHON_JOBS = [f"{TOTALS} --reducers 2", f"{TOTALS} --reducers 0", "kinds.py --reducers 1"]
TABLES = {
    "report.csv": 'Payments\r\nuser;amount\r\n"a;\n""b""";5\r\n=1+1;30\r\nzoë;7\r\nzoë;4\r\n'.encode("utf-8-sig"),
    "rows.jsonl": b'{"user":"ann","amount":5}\n\n{"user":"ann","amount":100}\n',
    "broken.jsonl": b'{"user":"ann","amount":5}\n{"user":\n{"user":"ann","amount":100}\n',
}
REPORT = f"-i {INPUT}/report.csv --format csv"
TABLE_JOBS = [
    f"sums.py {REPORT} --output-format csv --reducers 2",
    f"rows.py {REPORT} --delimiter ';' --header-line 2 --output-format csv --keep-formulas --reducers 0",
    f"rows.py -i {INPUT}/payments.csv --format csv --header-line 0 --output-format jsonl --reducers 0",
    f"sums.py -i {INPUT}/rows.jsonl --format jsonl --reducers 1",
    f"rows.py {REPORT} --split-csv --split 20 --output-format jsonl --reducers 0",
    f"sums.py -i {INPUT}/broken.jsonl --format jsonl --skip-bad-records 1 --reducers 1",
    f"sizes.py -i {INPUT}/report.csv --reducers 0",
]


def show(r: Recording, directory: str) -> None:
    """Records the names and the lines of the files of an output."""
    r.shell(f'cd {directory} && for file in part*; do echo "$file"; quorate mr cat "$file" || exit; done')


def occupy_slot(r: Recording) -> int:
    """Submits a job that takes the only slot, so that later jobs wait. Returns its ID."""
    blocking = f"--mapper 'sleep 600' -i {INPUT}/payments.csv --task-timeout 1h"
    return int(r.quorate(f"mr run {blocking} -o blocking --cluster --detach")["job"])


def record_waiting_jobs(program: Program, directory: Path) -> None:
    with record(program, directory / "jobs", 7, groups=[1], extra=CONFIG) as r:
        (r.cluster.directory / "input").mkdir()
        for name, content in INPUTS.items():
            (r.cluster.directory / "input" / name).write_bytes(content)
        r.start()
        finished = r.quorate(f"mr run {JOBS[1]} -o finished --cluster --detach")["job"]
        wait_for("the end of the job", lambda: r.quorate(f"mr status {finished}")["state"] != "running")
        first = occupy_slot(r)
        for number, options in enumerate(JOBS):
            last = r.quorate(f"mr run {options} -o output-{number} --cluster --detach")["job"]
        r.cluster.environment["QUORATE_HADOOP_CLUSTER"] = r.cluster.addresses[0]
        # Otherwise the stored job contains a path in the home directory.
        r.cluster.environment["XDG_STATE_HOME"] = str(r.cluster.directory / "state")
        r.cluster.spawn(program, "hadoop", *HADOOP.split(), "-output", "hadoop")
        r.quorate(f"mr status {last + 1}", wait=True)
        r.kill()

        r.begin_with(r.cluster.directory, "data", "input")
        r.start()
        r.quorate(f"mr cancel {first}", "types", wait=True)
        for job in [finished, *range(first + 1, last + 2)]:
            r.shell(f"quorate mr collect {job} --output job-{job} {TIMEOUT}", "nothing")
            show(r, f"job-{job}")
        # The same options on the command line, without a cluster.
        for number, options in enumerate(JOBS):
            r.shell(f"quorate mr run {options} -o local-{number}", "nothing")
            show(r, f"local-{number}")
        r.shell(f"env -u QUORATE_HADOOP_CLUSTER quorate {' '.join(HADOOP.split())} -output local", "nothing")
        show(r, "local")


def record_python_jobs(program: Program, directory: Path) -> None:
    """A stored job contains the runner of its release. A local job gets the runner of the present program."""
    with record(program, directory / "python-jobs", 20, groups=[1], extra=CONFIG) as r:
        (r.cluster.directory / "input").mkdir()
        for name, content in (TABLES | {"payments.csv": PAYMENTS}).items():
            (r.cluster.directory / "input" / name).write_bytes(content)
        for name, text in PYTHON_FILES.items():
            (r.cluster.directory / name).write_text(text, encoding="utf-8")
        r.start()
        first = occupy_slot(r)
        runs = [f"mr run {options} -i {INPUT}/payments.csv" for options in PYTHON_JOBS]
        runs += [f"mr run {options}" for options in TABLE_JOBS]
        jobs = [r.quorate(f"{run} -o output-{number} --cluster --detach")["job"] for number, run in enumerate(runs)]
        expect({r.quorate(f"mr status {job}")["state"] for job in jobs}, {"running"}, "the states of the jobs")
        r.kill()

        r.begin_with(r.cluster.directory, "data", "input", *PYTHON_FILES)
        r.start()
        r.quorate(f"mr cancel {first}", "types", wait=True)
        for job, run in zip(jobs, runs, strict=True):
            r.shell(f"quorate mr collect {job} --output job-{job} {TIMEOUT}", "nothing")
            show(r, f"job-{job}")
            r.shell(f"quorate {run} -o local-{job}", "nothing")
            show(r, f"local-{job}")


def record_hadoop_jobs(program: Program, directory: Path) -> None:
    """Records what Hadoop's commands say about jobs that have succeeded, failed, been killed, or lost their process."""
    with record(program, directory / "hadoop-jobs", 16, groups=[1]) as r:
        root = r.cluster.directory / "hdfs"
        root.mkdir()
        (root / "payments.csv").write_bytes(PAYMENTS)
        jobs = root / ".quorate-hadoop/jobs"
        env = "env QUORATE_HADOOP_ROOT=$PWD/hdfs HADOOP_USER_NAME=ann"
        links = "ln -sf quorate bin/mapred && ln -sf quorate bin/yarn"

        def job(name: str, script: str) -> str:
            options = f"-D mapreduce.job.name={name} -input /payments.csv -output /{name} -numReduceTasks 0"
            return f"""{env} quorate hadoop jar hadoop-streaming.jar {options} -mapper "sh -c '{script}'" """

        def ids() -> list[str]:
            return sorted(json.loads(file.read_text())["id"] for file in jobs.glob("*/job.json"))

        def start(name: str) -> None:
            started = r.cluster.directory / f"{name}.started"
            r.cluster.start_command(1, ["sh", "-c", "exec " + job(name, f"touch {started}; sleep 600")])
            wait_for("the start of the mapper", started.exists)

        r.shell(links)
        r.shell(job("succeeded", "echo a remark >&2; cat"))
        r.shell(job("failed", "echo the cause >&2; exit 3"), code=1)
        start("killed")
        r.shell(f"{env} mapred job -kill job_{ids()[-1]}")
        r.shell(f"{env} mapred job -list all | grep KILLED", wait=True)
        r.kill()
        start("crashed")
        r.kill()
        expect(len(ids()), 4, "the number of jobs")

        r.begin_with(r.cluster.directory, "hdfs/.quorate-hadoop/jobs")
        r.shell(links)
        r.shell(f"{env} mapred job -list all")
        r.shell(f"{env} yarn application -list -appStates ALL")
        for each in ids():
            r.shell(f"{env} mapred job -status job_{each} | grep -i state")
        for each in ids()[:2]:
            r.shell(f"{env} yarn logs -applicationId application_{each}")
