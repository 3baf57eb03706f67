"""A task that reads or yields steadily says so, however little that moves its buffers."""

import pytest

from running import SUM, output

# `steps` lasts until the runner has reported progress several times, so no test depends on the speed of the machine.
WATCH = """
import itertools, os, sys, time
sys.modules["_quorate_job.report"].PROGRESS_INTERVAL_S = 0.005
write, reports = os.write, []
def noting(descriptor, data):
    reports.extend([1] * (b"status:running" in data))
    return write(descriptor, data)
os.write = noting
def steps(items=range(1500)):
    reports.clear()
    for item in items:
        yield item
        time.sleep(0.01)
        if len(reports) > 10:
            return
    raise TimeoutError("no progress was reported")
def pairs(key):
    return ((key, 1) for _ in steps())
"""
ONES = "def map(path, line): yield from [(line, 1)] * 1500\n"
LINES = "def map_file(path, file): yield 'k', sum(1 for _ in steps(itertools.islice(file, 1500)))"


@pytest.mark.parametrize(
    ("job", "options"),
    [
        pytest.param("def map(path, line): yield from pairs(line)" + SUM, [], id="map yields"),
        pytest.param("def map(path, line): yield from pairs(line)", ["-r0"], id="map writes"),
        pytest.param("def map_file(path, file): yield from pairs('k')", ["-r0"], id="map_file writes"),
        pytest.param(ONES + "def combine(key, values): yield from pairs(key)" + SUM, [], id="combine yields"),
        pytest.param(
            "def map(path, line): yield from [(line, ['x'])] * 1500\n"
            "def combine(key, values): yield key, len(list(steps(values)))" + SUM,
            [],
            id="combine reads",
        ),
        pytest.param(ONES + "def reduce(key, values): list(values); yield from pairs(key)", [], id="reduce yields"),
        pytest.param(ONES + "def reduce(key, values): yield key, sum(steps(values))", [], id="reduce reads"),
    ],
)
def test_a_steady_function_reports_progress(job: str, options: list[str]) -> None:
    assert output(WATCH + job, "k", *options).startswith("k\t")


@pytest.mark.parametrize("line_bytes", [10, 6000], ids=["in memory", "on disk"])
def test_reading_a_whole_file_is_progress(line_bytes: int) -> None:
    assert output(WATCH + LINES, ("x" * line_bytes + "\n") * 1500, "-r0").startswith("k\t")


def test_a_function_that_waits_reports_no_progress() -> None:
    job = (
        "def map_file(path, file): yield 'a'; file.close(); reports.clear(); time.sleep(0.3); yield len(reports), None"
    )
    assert int(output(WATCH + job, "k", "-r0").split()[1]) <= 2
