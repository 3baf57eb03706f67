"""CSV, JSON lines and whole files."""

import csv
import gzip
import io
import json
import os
import random
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest

from running import ECHO, SUM, command, error, output, run

AS_JSON = ["-r0", "--output-format", "jsonl"]
ROWS = [["id", "name", "note"], ["1", "Zoë €", 'late,\r\n\nbut "good"; ok'], ["2", "", "1,5"], ["3", "a|b", ""]]


def saved(rows: list[list[str]], **dialect: object) -> str:
    text = io.StringIO()
    csv.writer(text, **dialect).writerows(rows)
    return text.getvalue()


def records(data: object, *options: str, name: str = "a.csv") -> list[object]:
    return [
        json.loads(line) for line in output(ECHO, data, "--format", "csv", *AS_JSON, *options, name=name).splitlines()
    ]


def test_each_ordinary_way_of_saving_gives_the_same_rows() -> None:
    files = []
    for delimiter in ",;\t|":
        for rows in [
            ROWS,
            [["Sales, by region"], *ROWS],
            [["Sales", "", ""], ["Exported", "2024-01-31", ""], ["", "", ""], *ROWS],
            [[], ROWS[0], [], ROWS[1], [], *ROWS[2:], [], []],
            [[*row, ""] for row in ROWS],
        ]:
            files.append(saved(rows, delimiter=delimiter).encode())
        files.append(f"sep={delimiter}\n{saved(ROWS, delimiter=delimiter)}".encode())
    files += [saved(ROWS).encode(encoding) for encoding in ("utf-8-sig", "utf-16", "utf-32")]
    files += [saved(ROWS, lineterminator=end, quoting=csv.QUOTE_ALL).rstrip().encode() for end in "\r\n"]
    files += [gzip.compress(saved(ROWS).encode()), f"# from a, b\n{saved(ROWS)}".encode()]
    Path("all").mkdir()
    for number, data in enumerate([*files, b"", b"id,name\n"]):
        Path(f"all/{number:02}.csv").write_bytes(data)
    expected = [dict(zip(ROWS[0], row)) for row in ROWS[1:]]
    assert records(None, name="all") == expected * len(files)
    assert records(saved(ROWS).encode("cp1252"), "--encoding", "latin1") == expected


@pytest.mark.parametrize("split", ["30K", "1M"])
def test_the_rows_are_those_of_the_csv_module_for_any_split(split: str, place: list[str]) -> None:
    draw = random.Random(split)
    rows = [[str(n), *("".join(draw.choices('ab ,;"\n\ré', k=draw.randrange(9))) for _ in "xy")] for n in range(9000)]
    text = saved([["n", "x", "y"], *rows])
    assert records(text, "--split", split, *place) == list(csv.DictReader(io.StringIO(text, newline="")))


@pytest.mark.parametrize(
    ("text", "options", "expected"),
    [
        ('name\nann\n"b,c"\n', [], [{"name": "ann"}, {"name": "b,c"}]),
        (",a\n0,x\n", [], [{"": "0", "a": "x"}]),
        ('a, b\n1, "x, y"\n', [], [{"a": "1", "b": "x, y"}]),
        ("a;b\n1,5;2\n3,5;4\n", [], [{"a": "1,5", "b": "2"}, {"a": "3,5", "b": "4"}]),
        ("a;b,c\n1;2,5\n", ["--delimiter", ";"], [{"a": "1", "b,c": "2,5"}]),
        ("1,2\n3\n", ["--header-line", "0"], [["1", "2"], ["3"]]),
        ("# source: shop, till\na,b\nx,1\n", [], [{"a": "x", "b": "1"}]),
        ("# a,b\n1,2\n", [], [{"# a": "1", "b": "2"}]),
        ("Sales, by city, 2020\na,b\nx,1\n", [], [{"a": "x", "b": "1"}]),
        ("\ufeffa,b\r\nx,1\r\n\ufeffa,b\r\ny,2\r\na,b\r\n", [], [{"a": "x", "b": "1"}, {"a": "y", "b": "2"}]),
        ("a,2019,2020\nx,1,2\n", [], [{"a": "x", "2019": "1", "2020": "2"}]),
        ("a,n\nx,NA\nTotal,1\ny,2\n", [], [{"a": "x", "n": "NA"}, {"a": "Total", "n": "1"}, {"a": "y", "n": "2"}]),
        ('answer\nyes\n""\n\nno\n', [], [{"answer": "yes"}, {"answer": ""}, {"answer": "no"}]),
        ('"a","b"\n"\'=1","x"\n"",""\n', [], [{"a": "'=1", "b": "x"}]),
        ('"x,y\na,b\n1,2\n', ["--header-line", "2"], [{"a": "1", "b": "2"}]),
    ],
)
def test_unusual_tables(text: str, options: list[str], expected: list[object]) -> None:
    assert records(text, *options) == expected


@pytest.mark.parametrize(
    ("data", "line", "remedy"),
    [
        ('a,b\n"1\n",2\n3,"open\n4,5\n', 4, "close each quote"),
        ("a,b\n1,2\n3,4,5\n6,7\n", 3, "repair the row"),
        ("a,b\nx,y,z\nu,v,w\n", 2, "--header-line"),
        ("price\n1,5\n2,5\n", 2, "--header-line"),
        ("Region,North\n\nname,count\nann,1\n", 3, "--header-line"),
        ("a;b,c\n1;2,5\n", 1, "--delimiter"),
        ("a,b\n1,2\n".encode("utf-16le"), 1, "--encoding utf-16le"),
        ("Oslo,1\nRome,2\n", 1, "--header-line 0"),
        ("Oslo,Norway\nBergen,Norway\n", 1, "--header-line 0"),
        ("Ann,,Oslo\nBob,3,Rome\n", 1, "--header-line 0"),
        ("name,city\n\nAnn,Oslo,hello\nBob,Rome,there\n", 3, "--header-line 1"),
        ("Account:,Main\nOwner:,Ann\n\ndate,amount\n2020-01-01,3\n", 4, "--header-line 4"),
        ("genres\nComedy\nAction|Drama\nComedy|Romance\n", 3, "`--header-line 1 --delimiter ','`"),
        ("a,b\nx,1\nTotal,1\nSource: x,\n", 4, "--all-rows"),
        ("id,note,n\n1,foo\r,8\n", 2, "CR"),
        ("Oslo,2020\nRome,2021\n", 1, "--header-line 0"),
        ("Sales, first quarter\ncity,amount\nOslo,1\n", 2, "--header-line 2"),
        ("city,mass\n,kg\nOslo,1\n", 2, "--header-line 1"),
        ("# source: shop, till\ncity,country\nOslo,Norway\n", 2, "--header-line 2"),
        ("a,b\n1,2\n\ufeffb,a\n2,1\n", 3, "one by one"),
        ("a,b\nx,1\ny,2\nTotal,3\n", 4, "--all-rows"),
        ("a,b\nx,1\n(1 row)\n", 3, "--all-rows"),
        ("a,b\nx,1\n\nname,count\ny,2\n", 4, "--all-rows"),
        (b"a,b\n1,2\n3,Zo\xeb\n", 3, "--encoding"),
    ],
)
def test_what_is_ambiguous_or_malformed_is_an_error_with_its_line(data: object, line: int, remedy: str) -> None:
    text = error(ECHO, data, "--format", "csv", "-r0", name="a.csv")
    assert f"a.csv, line {line}:" in text
    assert remedy in text


def test_reading_by_lines_fails_where_that_would_go_wrong() -> None:
    assert output(ECHO, 'a,"b"\n1,5" nail\n', "-r0", name="a.csv")
    for option in (["--header"], ["--format", "lines"]):
        assert output(ECHO, None, "-r0", "--split", "6", *option, name="a.csv")
    assert "--format csv" in error(ECHO, None, "-r0", "--split", "6", name="a.csv")
    assert "a.csv, line 2: a quoted field continues" in error(ECHO, saved(ROWS), "-r0", name="a.csv")
    assert "input, line 2: this is not text in utf-8" in error(ECHO, b"a\nZo\xeb\n", "-r0")
    assert output(ECHO, None, "-r0", "--allow-invalid-text") == "a\nZo\udceb\n"
    assert output(ECHO, "да\n".encode("cp1251"), "-r0", "--encoding", "windows-1251") == "да\n"
    assert output(ECHO, "a\rb\rc\r", "-r0") == "a\nb\nc\n"
    assert "--cr-ends-lines" in error(ECHO, "a\rb\rc\n", "-r0")


def test_a_large_table_is_divided_only_if_its_parts_get_the_header() -> None:
    Path("a.csv").write_text("id,text\n" + f"1,{'x' * 997}\n" * 9000)
    for number, (options, tasks) in enumerate(
        [(["--format", "csv"], 2), (["--format", "csv", "--whole-files"], 1), ([], 1)]
    ):
        arguments = ["--slots", "2", "-o", f"out{number}", "--json", *options]
        report = json.loads(output("def map(path, row): yield 'k', 1" + SUM, None, *arguments, name="a.csv"))
        assert (report["map"]["tasks"], report["reduce"]["tasks"]) == (tasks, 2)
        assert report["counters"]["task"]["reduce input records"] == 9000 + (not options)


@pytest.mark.parametrize(
    ("job", "options", "expected"),
    [
        (
            "def map(path, row): yield row['amount']",
            ["--format", "csv"],
            ["line 2: {'city'", "spells the name 'Amount'"],
        ),
        ("def map(path, row): yield [float(row['Amount'])]", ["--format", "csv"], ["line 302: {'city': 'b'", "comma"]),
        ("def map(path, line): assert ',' not in line", [], ["input, line 302: 'b;2,5'"]),
        (
            "def map_batch(path, rows): assert len(rows) == 100",
            ["--format", "csv", "--batch-size", "100"],
            ["line 302"],
        ),
    ],
)
def test_an_exception_names_the_line(job: str, options: list[str], expected: list[str]) -> None:
    split = [] if "batch" in job or "amount" in job else ["--split", "900"]
    text = error(job, "city;Amount\n" + "a;1\n" * 300 + "b;2,5\n", "-r0", *options, *split)
    assert all(part in text for part in expected), text


@pytest.mark.parametrize("kind", ["lines", "csv", "jsonl"])
def test_map_batch_gets_every_record_in_lists_of_one_file(kind: str) -> None:
    Path("all").mkdir()
    for name, count in [("a", 25_000), ("b", 3)]:
        Path(f"all/{name}").write_text("n\n" * (kind == "csv") + "".join(f"{n}\n" for n in range(count)))
    job = f"""
        def map_batch(path, records):
            yield path[-1], (len(records), sum(int(it{"['n']" * (kind == "csv")}) for it in records))
        def reduce(name, batches):
            yield name, [size for size, _ in batches], sum(total for _, total in batches)
    """
    found = output(job, None, "--format", kind, "--batch-size", "20000", "--slots", "1", name="all")
    assert found == f"a\t[20000,5000]\t{sum(range(25_000))}\nb\t[3]\t3\n"


@pytest.mark.parametrize(
    "use",
    [
        "row['a'], row.get('c'), row.get('x', 'none')",
        "row['a' if path else 'b'], row.get('a' + 'b'[:0 * len(path)])",
        "row['a'], len(row)",
        "row['a'], [row[name] for name in 'bc']",
        "row['a'], (lambda: row['b'])()",
        "row['a'], sorted(locals()['row'])",
        "(other := row)['a'], other['b']",
        "path[:0], row",
    ],
)
def test_map_sees_every_column_that_it_can_reach(use: str) -> None:
    job = f"def map(path, row): yield repr(({use}))"
    names: dict[str, object] = {}
    exec(job, names)
    rows = [{"a": "1", "b": "x\0y", "c": "3"}, {"a": "4", "b": "5", "c": None}]
    expected = [line for row in rows for line in names["map"]("path", row)]
    assert output(job, "a,b,c\n1,x\0y,3\n4,5\n", "--format", "csv", "-r0").splitlines() == expected


def test_inputs_have_names_and_a_partition_is_a_path(place: list[str]) -> None:
    Path("year=2020").mkdir()
    for name in ("year=2020/a", "users.txt", "orders-1.txt"):
        Path(name).write_text("x\n")
    job = "def map(path, line): yield getattr(path, 'input', '-'), path\n"
    job += "def reduce(name, paths): yield name, paths[0].rpartition('/')[2]"
    inputs = ["-i", "users=users.txt", "-i", "orders=orders-*"]
    assert output(job, None, *inputs, *place, name="year=2020") == "-\ta\norders\torders-1.txt\nusers\tusers.txt\n"
    assert "two inputs with different names" in error(job, None, *inputs, name="all=*.txt")


@pytest.mark.parametrize("start", ["", '1,"open'])
def test_the_memory_does_not_grow_with_the_file(start: str) -> None:
    def peak_kib(megabytes: int) -> int:
        with open("a.csv", "w") as file:
            file.write("id,text\n" + start)
            file.writelines(f"1,{'x' * 997}\n" for _ in range(megabytes * 1000))
        # A child of this process would inherit its peak.
        measure = "import os, sys; _, code, use = os.wait4(os.spawnv(os.P_NOWAIT, sys.argv[1], sys.argv[1:]), 0)"
        words = command("-i", "a.csv", "--format", "csv", "--max-record", "4M")
        done = subprocess.run(
            [sys.executable, "-c", measure + "; print(use.ru_maxrss)", *words],
            capture_output=True,
            text=True,
            check=True,
        )
        os.remove("a.csv")
        assert "a.csv, line 2:" in done.stderr if start else f"1\t{megabytes * 1000}\n" in done.stdout
        return int(done.stdout.split()[-1])

    Path("job.py").write_text("def map(path, row): yield row['id'], 1" + SUM + "combine = reduce")
    large = int(os.environ.get("QUORATE_MR_CSV_MB", "100"))
    peaks = [peak_kib(large // 10), peak_kib(large)]
    print("peaks in KiB:", peaks)
    assert peaks[1] < 1.3 * peaks[0]


def test_one_job_reads_the_json_lines_of_another(place: list[str]) -> None:
    pair = ["a\t\n\u2028", [1, 1.0, True, None, "1", {"k": 10**30}]]
    output(f"def map(path, line): yield tuple({pair!r})", "x", *AS_JSON, "-o", "first", *place)
    job = "def map(path, value): yield repr(value)"
    assert output(job, None, "-r0", "--format", "jsonl", *place, name="first") == f"{pair!r}\n"


@pytest.mark.parametrize("split", ["8", "9", "10", "1M"])
def test_invalid_json_is_an_error_with_its_line_in_the_file(split: str) -> None:
    assert "input, line 5:" in error(ECHO, "[1]\n\n[2]\n[3]\n{]\n", "-r0", "--format", "jsonl", "--split", split)


def test_csv_output_has_one_header_and_no_formulas() -> None:
    options = ["-r0", "--output-format", "csv", "--lines-per-task", "2"]
    job = "def map(path, line): yield {'text': line, 'n': -1, 'note': 'a\\r\\n\"b\"'}"
    for extra, texts in [([], ["'=1+1", "-2.5", "'@a"]), (["--keep-formulas"], ["=1+1", "-2.5", "@a"])]:
        stdout = output(job, "=1+1\n-2.5\n@a\n", *options, *extra)
        rows = list(csv.DictReader(io.StringIO(stdout, newline="")))
        assert rows == [{"text": text, "n": "-1", "note": 'a\r\n"b"'} for text in texts]
    assert run(ECHO, '"a",b\nc,=d\n', *options)[1] == '"a",b\nc,"\'=d"\n'


def test_map_file_gets_whole_files_of_any_format(place: list[str]) -> None:
    Path("all").mkdir()
    Path("all/empty").touch()
    Path("all/text.gz").write_bytes(gzip.compress(b"a\r\nb"))
    Path("all/table.parquet").write_bytes(b"PAR1\0\xff")
    with zipfile.ZipFile("all/large.zip", "w") as archive:
        archive.writestr("padding", bytes(9 << 20))
        archive.writestr("last", "inside")
    job = """
        import zipfile
        def map_file(path, file):
            yield zipfile.ZipFile(file).read("last") if path.endswith(".zip") else file.read(), None
        def reduce(key, values):
            yield repr(key)
    """
    found = output(job, None, "--split", "1K", "-r2", "--total-order", *place, name="all")
    assert found.splitlines() == [repr(data) for data in (b"", b"PAR1\0\xff", b"a\r\nb", b"inside")]


@pytest.mark.parametrize("text", ["tags\na|b|c\nd|e|f\n", "name,,\na,b,c\nd,e,f\n"])
def test_a_title_that_could_be_the_header_is_named(text: str) -> None:
    assert "could be the header" in error(ECHO, text, "--format", "csv", "-r0")


def test_a_dataclass_is_a_row_of_csv() -> None:
    job = "import dataclasses\ndef map(_, line): yield dataclasses.make_dataclass('Row', 'ab')(line, 2)"
    assert output(job, "x", "-r0", "--output-format", "csv") == "a,b\nx,2\n"


@pytest.mark.parametrize(
    ("options", "tasks"),
    [([], 6), (["--format", "csv"], 6), (["--split", "1M"], 1)],
    ids=["lines", "whole files", "size is given"],
)
def test_small_files_are_spread_over_the_slots(options: list[str], tasks: int) -> None:
    Path("all").mkdir()
    for number in range(60):
        Path(f"all/{number}").write_text("a\nb\n")
    report = json.loads(output(ECHO, None, "-r0", "--slots", "6", "-o", "out", "--json", *options, name="all"))
    assert report["map"]["tasks"] == tasks
