"""`--check` finds the jobs whose tasks differ from a plain loop, and passes the others."""

import json
import os
import subprocess
from pathlib import Path

import pytest

from running import ECHO, PROGRAM, SUM, code_of_manual, error, output, run

# Three keys that repeat with the period of the check's tasks.
LINES = "".join(f"{'abc'[number % 3]} {number * number % 17 / 10}\n" for number in range(60))
PAIRS = "def map(path, line): yield line[0], float(line[2:])\n"
SEEN = """
seen = set()
def map(path, line):
    if line[0] not in seen:
        seen.add(line[0])
        yield line[0], 1
"""
RANK = PAIRS + "rank = 0\ndef reduce(key, values): global rank; rank += 1; yield key, rank"
MEAN = "\ndef reduce(key, values): values = list(values); yield key, sum(values) / len(values)\n"


def passes(job: str, data: object, *options: str, name: str = "input") -> str:
    code, stdout, stderr = run(job, data, "--check", *options, name=name)
    assert (code, stderr) == (0, ""), stdout + stderr
    assert "give the same output" in stdout
    assert "only a sample" in stdout
    return stdout


def finding(job: str, data: object, *options: str, name: str = "input") -> str:
    code, stdout, stderr = run(job, data, "--check", *options, name=name)
    assert code == 1, stdout + stderr
    assert "only a sample" in stdout
    return stdout


def inconclusive(job: str, data: object, *options: str, name: str = "input") -> str:
    code, stdout, stderr = run(job, data, "--check", *options, name=name)
    assert code == 5, stdout + stderr
    assert "The check is inconclusive" in stdout
    return stdout


def reducing(expression: str) -> str:
    return f"from itertools import islice\n{PAIRS}def reduce(key, values): yield key, {expression}"


WRONG = {
    "seen set": (SEEN + SUM, "`seen` set"),
    "variable for reduce": (
        "lines = 0\ndef map(_, line): global lines; lines += 1; yield line[0], 1\n"
        "def reduce(key, values): yield key, sum(values) / max(lines, 1)",
        "map sets a variable",
    ),
    "counter across keys": (RANK, "--reducers 1"),
    "median as combiner": (
        "import statistics\n"
        + reducing("[statistics.median(v[0] for v in values)]").replace("float(line[2:])", "[float(line[2:])]")
        + "\ncombine = reduce",
        "combine runs",
    ),
    "filtering combiner": (
        PAIRS + "def reduce(key, values): yield from [(key, total) for total in [sum(values)] if total > 2]\n"
        "combine = reduce",
        "combine runs",
    ),
    "combiner of another kind": (PAIRS + SUM + "def combine(key, values): yield key, max(values)", "combine runs"),
}


@pytest.mark.parametrize(("job", "cause"), WRONG.values(), ids=WRONG)
def test_a_wrong_job_is_found(job: str, cause: str) -> None:
    text = finding(job, LINES)
    assert "give different output, first at the key" in text
    assert cause in text
    assert ("combine" in text) == ("combine" in job)


RIGHT = {
    "lazy table": """
        RATES = {}
        def load(): RATES or RATES.update(a=2, b=3, c=4)
        def map(path, line): load(); yield line[0], RATES[line[0]]
        def reduce(key, values): load(); yield key, sum(values) * RATES[key]
    """,
    "progress counter": """
        done = 0
        def count(): global done; done += 1; print(done, "done")
        def map(path, line): count(); yield line[0], 1
        def reduce(key, values): count(); yield key, sum(values)
    """,
    "seen set that only saves pairs": SEEN + "def reduce(key, values): yield key, None",
    "second pass": reducing("(sum(values), len(values), sum(a < b for a in values for b in values))"),
    "batch": "def map_batch(path, lines): yield from ((line[0], 1) for line in lines)" + SUM,
    "next": reducing("(next(values), list(values))"),
    "batches": reducing("(rest := iter(values), list(iter(lambda: list(islice(rest, 7)), [])))[1]"),
    "reused value": "row = []\ndef map(_, line): row[:] = [line]; yield [line[0]], row\n"
    "def reduce(key, values): yield key, list(values)",
    "scratch file": "import os\nos.mkdir('scratch')\n" + PAIRS + SUM,
}


@pytest.mark.parametrize("job", RIGHT.values(), ids=RIGHT)
def test_a_right_job_passes(job: str) -> None:
    assert "60 records from 1 file." in passes(job, LINES)


@pytest.mark.parametrize("numbers", [[1e16, 1.0, 1.0, 1.0, 1.0, 1.0], [1e3, 0.1, 0.1, 0.1, -1e3, -0.3]])
def test_a_sum_of_floats_passes_although_its_rounding_differs(numbers: list[float]) -> None:
    def added(values: list[float]) -> float:
        total = 0.0
        for value in values:
            total += value
        return total

    cut = 2 * len(numbers) // 3
    assert added(numbers) != added([added(numbers[:cut]), added(numbers[cut:])])
    job = """
        import functools, operator
        def map(path, line): yield "k", float(line)
        def combine(key, values): yield key, functools.reduce(operator.add, values)
        def reduce(key, values): yield key, functools.reduce(operator.add, values)
    """
    passes(job, "\n".join(map(str, numbers)))


@pytest.mark.parametrize(
    ("plain", "combined", "code"),
    [("12.34", "12.35", 0), ("12.34", "12.36", 1), ("10000000", "10000001", 1), ("10.168.0.1", "10.169.0.1", 1)],
)
def test_only_the_last_digit_of_a_float_may_differ(plain: str, combined: str, code: int) -> None:
    job = f"""
        def map(path, line): yield "k", {plain!r}
        def combine(key, values): yield key, {combined!r}
        def reduce(key, values): yield key, next(values)
    """
    assert run(job, "a\nb\n", "--check")[0] == code


def test_a_failure_is_shown_with_the_run_that_has_it() -> None:
    assert "two steps" in finding(PAIRS + MEAN + "combine = reduce", LINES)
    text = finding(reducing("values.sort()"), LINES)
    assert "works as a plain loop, but fails as several tasks" in text
    assert 'File "job.py", line 3' in text
    assert "fails as a plain loop" in finding(reducing("1 / 0"), None)
    assert "has ended before" in finding("import os\n" + reducing("os._exit(0)"), None)
    assert "iter(values)" in finding(reducing("list(iter(lambda: list(islice(values, 7)), []))"), None)
    assert "is not JSON" in finding(ECHO, None, "-r0", "--format", "jsonl")


def test_a_check_that_has_compared_nothing_is_inconclusive() -> None:
    assert "nothing to check" in inconclusive(ECHO, "\n", "-r0", "--format", "jsonl")
    assert "nothing to check" in inconclusive(ECHO, "", "-r0")
    threshold = "def map(_, line): yield line, 1\ndef reduce(key, ones): yield from [key] * (sum(ones) > 10_000)"
    assert "nothing to compare" in inconclusive(threshold, "a\n" * 20_000)
    assert json.loads(run(threshold, None, "--check", "--json")[1])["result"] == "inconclusive"


# Few keys keep the checks of long tables short.
SOME_USERS = """
def map(path, row):
    if row["user"].endswith("00"): yield int(row["user"]), row.get("name")
"""
JOIN = f"""{SOME_USERS}
def reduce(user, values):
    values = list(values)
    yield user, values.count(None), next(name for name in values if name)
"""
NUMBERED = JOIN.replace("yield user,", "yield next(numbers),") + "numbers = iter(range(99_999))"


def tables(orders: range, users: range, note: str = "") -> None:
    Path("data").mkdir()
    Path("data/orders.csv").write_text("user,note\n" + "".join(f"{user},{note}\n" for user in orders))
    Path("data/users.csv").write_text("user,name\n" + "".join(f"{user},n{user}\n" for user in users))


@pytest.mark.parametrize("inputs", [["data/orders.csv", "-i", "data/users.csv"], ["data"]])
def test_a_large_file_does_not_hide_the_other_side_of_a_join(inputs: list[str]) -> None:
    tables(range(400), range(400), note="x" * 90_000)
    options = [*inputs[1:], "--format", "csv"]
    assert "from 2 files" in passes(JOIN, None, *options, name=inputs[0])
    assert "give different output" in finding(NUMBERED, None, *options, name=inputs[0])


def test_a_failure_that_the_sample_may_explain_is_inconclusive() -> None:
    tables(range(5_000, 12_000), range(12_000))
    options = ["-i", "data/users.csv", "--format", "csv"]
    text = inconclusive(JOIN, None, *options, name="data/orders.csv")
    assert "reduce fails at 20 of the 119 keys" in text
    assert "StopIteration" in text
    assert "7000 records of " in text
    # The keys that have their partners still count.
    assert "give different output" in finding(NUMBERED, None, *options, name="data/orders.csv")
    inconclusive(NUMBERED, None, *options, "-r1", "--reverse", name="data/orders.csv")
    Path("data/users.csv").write_text("user,name\n1,ann\n")
    assert "fails as a plain loop" in finding(JOIN, None, *options, name="data/orders.csv")


def test_each_input_has_its_share_of_the_files_and_pairs() -> None:
    Path("many").mkdir()
    for number in range(1100):
        Path(f"many/{number:04}").write_text("a\n")
    Path("last").write_text("b\nb\n")
    Path("unwanted.tmp").write_text("c\n")
    job = "def map(path, line): yield from [(line, 1)] * 400" + SUM
    others = ["-i", "*.tmp", "--exclude", "*.tmp", "-i", "last"]
    report = json.loads(run(job, None, *others, "--check", "--json", name="many")[1])
    many, unwanted, last = (one["records"] for one in report["inputs"])
    assert (report["result"], unwanted, last) == ("same", 0, 2)
    assert 0 < many < 1000
    assert "says nothing about a join" in report["text"]


def test_the_join_of_the_manual(place: list[str]) -> None:
    Path("join.py").write_text(code_of_manual('row["user"]'))
    environment = {**os.environ, "PATH": f"{Path(PROGRAM).parent}{os.pathsep}{os.environ['PATH']}"}
    script = code_of_manual("mr run join.py").removeprefix("sh\n")
    done = subprocess.run(["sh", "-ec", script], env=environment, capture_output=True, text=True, check=True)
    assert (done.stdout, done.stderr) == (code_of_manual("unknown,9").removeprefix("text\n"), "")
    job = Path("join.py").read_text()
    options = ["--format", "csv", "-i", "users=users.csv"]
    passes(job, None, *options, name="orders=orders.csv")
    Path("orders.csv").write_text("user,amount\n" + "1,5\n2,5\n" * 1000)
    names = output(job, None, *options, "--split", "2K", *place, name="orders=orders.csv")
    assert (names.count("Ann"), names.count("Bob")) == (1000, 1000)


def test_the_tasks_follow_the_options_of_the_job() -> None:
    passes(RANK, LINES, "-r1", "--reverse")
    passes(SEEN + SUM, None, "--whole-files")
    assert "first at this record of" in finding(SEEN, None, "-r0")
    job = "names = []\ndef map(_, line):\n if names: yield names[0], 1\n else: names.append(line)" + SUM
    passes(job, None, "--header")
    job = SEEN.replace("line[0]", "line['city']") + SUM
    passes(job, "city,n\n" + "Oslo,1\n" * 9, "--format", "csv", "--output-format", "csv", "--whole-files")
    assert "'Oslo'" in finding(job, None, "--format", "csv")
    assert "line 3: the row has 3 fields" in finding(job, "city,n\nOslo,1\na,b,c\n", "--format", "csv")


def test_the_sample_is_bounded_and_reaches_further_files() -> None:
    Path("logs").mkdir()
    Path("logs/1").write_text("a\n" * 10_000 + "beyond\n" * 100_000)
    Path("logs/2").write_text("a\n")
    job = SEEN.replace("    if", "    assert line != 'beyond'\n    if") + SUM
    assert "10001 records from 2 files" in finding(job, None, "--whole-files", name="logs")


def test_whole_files_are_read_up_to_the_limit() -> None:
    Path("files").mkdir()
    for number in range(6):
        Path(f"files/{number}").write_bytes(b"x" * (9 << 20))
    job = "def map_file(path, file): yield 'bytes', len(file.read())" + SUM + "combine = reduce"
    assert "3 records from 3 files" in passes(job, None, name="files")


def test_no_output_is_written_or_needed() -> None:
    Path("out").mkdir()
    Path("out/part-r-00000").write_text("earlier")
    report = json.loads(run(RANK, LINES, "--check", "-o", "out", "--overwrite", "--json")[1])
    assert (report["result"], report["sample"]) == ("different", {"records": 60, "files": 1})
    assert Path("out/part-r-00000").read_text() == "earlier"
    words = [PROGRAM, "mr", "run", "job.py", "-i", "-", "-r1"]
    assert "the same output" in subprocess.check_output([*words, "--check"], input=LINES, text=True)
    assert "--output" in subprocess.run(words, input="", capture_output=True, text=True, check=False).stderr
    assert sorted(os.listdir()) == ["input", "job.py", "out"]
    assert "--cluster" in error(RANK, None, "--check", "--cluster")


def test_the_example_of_the_manual() -> None:
    page = (Path(__file__).parents[2] / "docs/mapreduce.md").read_text()
    job = page.split("```python\n")[1].split("```")[0]
    passes(job, "a b\na\n")
    text = finding("import itertools\nranks = itertools.count(1)\n" + job.replace("sum(counts)", "next(ranks)"), None)
    assert text.startswith(page.split("```text\n")[1].split("```")[0])
