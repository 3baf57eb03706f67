"""`--skip-bad-records` skips, counts and names the records that cannot be parsed."""

import json
import re
from pathlib import Path

import pytest

from running import ECHO, SUM, error, run

JSON = ["--format", "jsonl", "-r0"]
CSV = ["--format", "csv", "-r0", "--output-format", "jsonl"]
BROKEN = '[1]\n{"a":\n[2]\n\n[3]\nnone\n[4]\n[5]\n[6]\n{]\n'


def skipping(limit: int) -> list[str]:
    return ["--skip-bad-records", str(limit)]


def named_lines(text: str) -> list[int]:
    return [int(number) for number in re.findall(r"skipped \S*input, line (\d+): ", text)]


@pytest.mark.parametrize("tasks", [[], ["--lines-per-task", "4"]], ids=["one task", "one record in each task"])
def test_the_limit_is_for_the_whole_job(tasks: list[str], place: list[str]) -> None:
    code, stdout, stderr = run(ECHO, BROKEN, *JSON, *skipping(3), *tasks, *place)
    assert (code, stdout.split(), named_lines(stderr)) == (0, list("123456"), [2, 6, 10]), stderr
    assert "skipped bad records: 3\n" in stderr

    text = error(ECHO, None, *JSON, *skipping(2), *tasks, *place, "-o", "out")
    assert "may skip only 2" in text
    assert "input, line 10" in text
    assert not Path("out").exists()


def test_a_retried_task_counts_once(tmp_path: Path, place: list[str]) -> None:
    job = f"""
import os
def map(path, value):
    if value == [6] and not os.path.exists({str(tmp_path / "failed")!r}):
        open({str(tmp_path / "failed")!r}, "w").close()
        raise OSError
    yield "sum", value[0]
"""
    options = ["--format", "jsonl", *skipping(3), "--attempts", "2", "-o", "out", "--json"]
    code, stdout, stderr = run(job + SUM, BROKEN, *options, *place)
    assert code == 0, stdout + stderr
    report = json.loads(stdout)
    assert (report["map"]["failures"], report["counters"]["task"]["skipped bad records"]) == (1, 3)
    assert named_lines("\n".join(report["warnings"])) == [2, 6, 10]
    assert Path("out/part-r-00000").read_text() == "sum\t21\n"


def test_many_records_are_all_counted_and_leave_room_for_other_counters() -> None:
    code, _, stderr = run(ECHO, "x\n" * 1200, *JSON, *skipping(1200), "--lines-per-task", "400")
    assert (code, len(named_lines(stderr)), stderr.count("\n")) == (0, 100, 101), stderr
    assert "skipped bad records: 1200, of which 100 are named" in stderr


@pytest.mark.parametrize("split", [[], ["--split-csv", "--split", "1K"]], ids=["whole", "divided"])
def test_a_table_without_its_bad_rows_is_the_clean_one(split: list[str]) -> None:
    lines = [b"n,text", *[b'%d,"a\nb"' % number for number in range(300)]]
    clean = run(ECHO, b"\n".join(lines), *CSV)[1]
    for at in (300, 150, 2):
        lines[at:at] = [b"1,2,3", b'1,"Go" now', b"1,\xff"]
    data = b"\n".join(lines)
    code, stdout, stderr = run(ECHO, data, *CSV, *split, *skipping(9))
    bad = [number for number, line in enumerate(data.split(b"\n"), 1) if re.match(b'1,(2|"G|\xff)', line)]
    assert (code, stdout, named_lines(stderr), stderr.count("\n")) == (0, clean, bad, 10), stderr


@pytest.mark.parametrize(
    ("data", "line"),
    [
        (b'a,b\n1,"open\n2,x\n3,y\n', 2),
        (b'a,b\n1,"open\n2,x\n3,"y"\n', 2),
        (b'a,b\n"1"x,"two\nlines,y"\n', 2),
        (b"a,\xff\n1,2\n", 1),
        (b"\x15\xff\n\0", 1),
    ],
)
def test_damage_that_may_reach_beyond_one_row_is_never_skipped(data: bytes, line: int) -> None:
    assert f"input, line {line}:" in error(ECHO, data, *CSV, *skipping(9))


def test_notes_and_totals_are_skipped_on_request() -> None:
    text = "item,n\nhat,1\ncap,2\nTotal,3\n\nSource: the till,\n"
    code, stdout, stderr = run(ECHO, text.removesuffix("\nSource: the till,\n"), *CSV, *skipping(1))
    assert (code, stdout.count("\n"), named_lines(stderr)) == (0, 2, [4]), stderr
    code, stdout, stderr = run(ECHO, text, *CSV, *skipping(2))
    assert (code, stdout.count("\n"), sorted(named_lines(stderr))) == (0, 2, [4, 6]), stderr


def test_the_error_names_the_option_and_a_job_without_records_warns_of_it() -> None:
    assert "--skip-bad-records N" in error(ECHO, BROKEN, *JSON)
    code, stdout, stderr = run(ECHO, None, "-r0", *skipping(1))
    assert (code, stdout) == (0, BROKEN)
    assert "--format csv or jsonl" in stderr
