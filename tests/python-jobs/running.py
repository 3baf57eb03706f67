import os
import subprocess
import sys
import textwrap
from pathlib import Path

from quorate.testing import find_program

PROGRAM = find_program()
SUM = "\ndef reduce(key, values): yield key, sum(values)\n"
ECHO = "def map(path, record): yield record"


def seeds(count: int) -> list[int]:
    """Selects seeds as tests/seeds/lib.rs does."""
    if "QUORATE_SEED" in os.environ:
        return [int(os.environ["QUORATE_SEED"])]
    first = int(os.environ.get("QUORATE_FIRST_SEED", "0"))
    factor = int(os.environ.get("QUORATE_SEED_FACTOR", "1"))
    return list(range(first, first + count * factor))


def command(*options: str) -> list[str]:
    usual = {"--python": sys.executable, "--attempts": "1", "--task-timeout": "10m", "-o": "-"}
    return [
        PROGRAM,
        "mr",
        "run",
        "job.py",
        *options,
        *(it for pair in usual.items() if pair[0] not in options for it in pair),
    ]


def run(job: str, data: object, *options: str, name: str = "input", stdin: str = "") -> tuple[int, str, str]:
    """Runs a job in the current directory. Without data, the input must exist."""
    Path("job.py").write_text(textwrap.dedent(job))
    if data is not None:
        Path(name).write_bytes(data.encode() if isinstance(data, str) else data)
    done = subprocess.run(command("-i", name, *options), input=stdin.encode(), capture_output=True, check=False)
    return done.returncode, done.stdout.decode(errors="surrogateescape"), done.stderr.decode()


def output(job: str, data: object, *options: str, name: str = "input") -> str:
    """Returns the output of a job that must succeed without a warning."""
    code, stdout, stderr = run(job, data, *options, name=name)
    assert (code, stderr) == (0, ""), stderr
    return stdout


def warning(job: str, data: object, *options: str, name: str = "input") -> str:
    code, _, stderr = run(job, data, *options, name=name)
    assert code == 0, stderr
    return stderr


def error(job: str, data: object, *options: str, name: str = "input") -> str:
    code, stdout, stderr = run(job, data, *options, name=name)
    assert code != 0, stdout
    return stderr


def code_of_manual(words: str) -> str:
    page = (Path(__file__).parents[2] / "docs/mapreduce-data.md").read_text()
    [code] = [block.removeprefix("python\n") for block in page.split("```")[1::2] if words in block]
    return code
