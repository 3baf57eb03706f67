"""Irregular tables, parts of large ones, and tables as output."""

import csv
import glob
import gzip
import io
import json
import random
import re
import shlex
from pathlib import Path

import duckdb
import pandas
import pytest

from running import ECHO, SUM, code_of_manual, error, output, run, seeds

READ = ["--format", "csv", "-r0", "--output-format", "jsonl"]
COPY = ["--format", "csv", "-r0", "--output-format", "csv"]
# The lines in which the layout is found are never divided.
HEAD_ROWS = 200


def read(data: object, *options: str) -> tuple[list[object], str]:
    code, stdout, stderr = run(ECHO, data, *READ, *options)
    assert code == 0, stderr
    return [json.loads(line) for line in stdout.splitlines()], stderr


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("a,a,a.1\n1,2,3\n", [{"a": "1", "a.2": "2", "a.1": "3"}]),
        (",,a\n1,2,3\n", [{"Unnamed: 0": "1", "": "2", "a": "3"}]),
        ("a,b,,\n1,2,x,\n3,\n", [{"a": "1", "b": "2", "Unnamed: 2": "x"}, {"a": "3", "b": "", "Unnamed: 2": None}]),
        ("a,b,c\n1,2\n3,4\n", [{"a": "1", "b": "2", "c": None}, {"a": "3", "b": "4", "c": None}]),
        ('a\tb\n1\t"Go" now\n2\t"x\n', [{"a": "1", "b": '"Go" now'}, {"a": "2", "b": '"x'}]),
        pytest.param(
            "a,b,\n" + "1,2,\n" * HEAD_ROWS + "3,4,x\n",
            [{"a": "1", "b": "2"}] * HEAD_ROWS + [{"a": "3", "b": "4", "Unnamed: 2": "x"}],
            id="late",
        ),
    ],
)
def test_an_irregular_table_needs_no_option(text: str, expected: list[object]) -> None:
    assert read(text) == (expected, "")


def test_blank_rows_are_skipped_or_kept() -> None:
    text = "a,b\n1,2\n,\n , \n3,4\n"
    assert [row["a"] for row in read(text)[0]] == ["1", "3"]
    assert [row["a"] for row in read(text, "--keep-blank-rows")[0]] == ["1", "", " ", "3"]


CELLS = [
    "",
    " ",
    "a",
    "1",
    "-1",
    "@ann",
    "'@ann",
    "'@a,b",
    "=1,2",
    "+1-555-123-4567",
    "a|b",
    "a;b",
    "#",
    "Total",
    'x"\r\ny',
]


@pytest.mark.parametrize("seed", seeds(4))
def test_a_random_table_is_read_back_from_the_output(seed: int) -> None:
    draw = random.Random(seed)
    names = draw.sample(["a", "2020", "a|b", "#", "@ann", "1", "May 2020", "b ", ""], 1 + seed % 3)
    rows = [{name: draw.choice(CELLS) for name in names} for _ in range(60)]
    rows += [dict(zip(names, names)), dict.fromkeys(names, ""), {**dict.fromkeys(names, "1"), names[0]: "Total"}]
    job = f"""
        def map(path, line): yield int(line), None
        def reduce(number, _):
            items = list({rows!r}[number].items())
            yield dict(items[::-1] if number % 2 else items)
    """
    output(job, "\n".join(map(str, range(len(rows)))), "--output-format", "csv", "-r3", "-o", "own")
    found = [json.loads(line) for line in output(ECHO, None, *READ, name="own").splitlines()]
    assert sorted(sorted(row.items()) for row in found) == sorted(sorted(row.items()) for row in rows)


def test_printed_output_is_read_back() -> None:
    text = output("def map(path, line): yield {'user': line}", "@ann\n'@bob\na|b\n\n", "--output-format", "csv", "-r0")
    assert [row["user"] for row in read(text)[0]] == ["@ann", "'@bob", "a|b", ""]


def test_a_copy_keeps_numbers_and_escapes_formulas() -> None:
    kept = ["-1,234.50", "-1.234,50 €", "-$5", "-5%", "-", "--", "+47 22 33 44", "-.5e-3"]
    escaped = ["=1", "-2+3", "-2-3", "-A1", "-E5", "@SUM(1)", "+1234567+cmd|' /C calc'!A0", "\t=1", " =1", "-1\n=1"]
    escaped += ["+1 (555) 010-9999", "+1-555-123-4567"]
    stdout = output(ECHO, "text\n" + "".join(f'"{cell}"\n' for cell in kept + escaped), *COPY)
    assert [row["text"] for row in csv.DictReader(io.StringIO(stdout))] == kept + ["'" + cell for cell in escaped]


def random_field(draw: random.Random, separator: str, quoting: str) -> str:
    bare = "".join(draw.choices('a "é,;|'.replace(separator[0], ""), k=draw.randrange(5)))
    if quoting == "none":
        return bare
    quoted = '"' + "".join(draw.choices([*"a ,;|\t\n\n\r", '""', "\r\n"], k=draw.randrange(7))) + '"'
    return draw.choice([quoted, quoted + "a" + bare if quoting == "lenient" else "", "a" + bare])


@pytest.mark.parametrize("seed", seeds(4))
def test_a_random_table_has_the_same_rows_for_every_split_size(seed: int) -> None:
    draw = random.Random(seed)
    separator = draw.choice([",", ", ", ";", "\t", "|"])
    end = draw.choice(["\n", "\r\n", "\r"])
    quoting = ["strict", "strict", "lenient", "none"][seed % 4]
    rows = [["n", "x", "y"], *[["0", "", ""]] * (HEAD_ROWS - 5)]
    rows += [[str(n), *(random_field(draw, separator, quoting) for _ in "xy")] for n in range(14)]
    text = end.join(map(separator.join, rows)) + draw.choice(["", end])
    dialect = {"delimiter": separator[0], "skipinitialspace": separator == ", "}
    quotes = csv.QUOTE_NONE if quoting == "none" else csv.QUOTE_MINIMAL
    expected = list(csv.DictReader(io.StringIO(text, newline=""), quoting=quotes, **dialect))
    title = draw.choice(["", f"Sales{end}{end}", f"sep={separator[0]}{end}"])
    data = (title + text).encode(draw.choice(["utf-8", "utf-8-sig", "utf-16"]))
    # The size 1 divides the file at each place that another size could choose.
    for size in [1, draw.randrange(60, 200)]:
        assert read(data, "--quoting", quoting, "--split", str(size)) == (expected, "")


def test_a_divided_file_has_the_same_result_and_counters(place: list[str]) -> None:
    # With a semicolon for the separator, the first row would open a quote to the end of the file.
    text = 'key,note\n0,"a\nb;"\n' + "".join(f"{n % 3},x\n" for n in range(1, 3000))
    options = ["--format", "csv", "--split-csv", "--split", "4K", "-r2", "--total-order", "-o", "out", "--json"]
    report = json.loads(output("def map(path, row): yield row['key'], 1" + SUM, text, *options, *place))
    assert "".join(part.read_text() for part in sorted(Path("out").glob("part-*"))) == "0\t1000\n1\t1000\n2\t1000\n"
    assert report["map"]["tasks"] == 3
    counters = report["counters"]["task"]
    names = ["map input bytes", "map input records", "map output records", "reduce input records", "combined records"]
    assert [counters[name] for name in names] == [len(text), text.count("\n"), 3000, 3000, 0]
    assert counters["map output bytes"] < 6 * 3000, "the values travel in batches"


@pytest.mark.parametrize("row", [b"1,2,3", b'1,"a"b', b'1,"open', b"1,\xff"])
def test_an_error_in_a_part_has_its_line_in_the_file(row: bytes) -> None:
    rows = b'1,"a\r\nb"\r\n' * 200
    text = error(ECHO, b"a,b\r\n" + rows + row + b"\r\n" + rows, *READ, "--split-csv", "--split", "1500")
    assert "input, line 402:" in text


FLAWS = ["long row", "stray quote", "open quote", "title", "two separators", "latin1", "utf-16be"]


@pytest.mark.parametrize("seed", seeds(len(FLAWS)))
def test_the_advice_for_a_random_refusal_gives_the_rows(seed: int) -> None:
    draw = random.Random(seed)
    flaw = FLAWS[seed % len(FLAWS)]
    separator = draw.choice(",;" if "quote" in flaw else ",;\t")
    rows = [[f"row{n}", str(draw.randrange(1000)), "Zoë"] for n in range(draw.choice([3, 2 * HEAD_ROWS]))]
    flawed = draw.choice(rows)
    flawed[2] = {"long row": f"a{separator}b", "stray quote": '"Go" now', "open quote": '"Go'}.get(flaw, "é")
    titles = {"title": [["Sales", "by", "region"], []]}
    end = "|x|y\n" if flaw == "two separators" else "\n"
    text = "".join(separator.join(row) + end for row in [*titles.get(flaw, []), ["id", "amount", "note"], *rows])
    data = text.encode(flaw if flaw in ("latin1", "utf-16be") else "utf-8")
    split = draw.choice([[], ["--split-csv", "--split", "4K"]])

    choices = re.findall(r"`(--.*?)`", error(ECHO, data, *READ, *split))
    # Each choice is accepted, and one of them is what the author of the file has meant.
    results = [read(data, *split, *shlex.split(choice))[0] for choice in choices]
    found = [[[it.get("id"), it.get("amount")] for it in result if isinstance(it, dict)] for result in results]
    assert [row[:2] for row in rows] in found


STATUSES = """
def map(path, line): yield line, None
def reduce(city, values):
    cells = [("city", city), ("ok", 2), ("not\\nok", 'a,"b"\\n')]
    yield dict(cells[::-1] if city == "Oslo" else cells)
"""


@pytest.mark.parametrize("mode", ["local", "gzip", "cluster", "shared"])
def test_pandas_and_duckdb_read_the_parts_as_one_table(mode: str, cluster: list[str]) -> None:
    options = {"local": [], "gzip": ["--compress-output", "gzip"], "cluster": ["--cluster", *cluster]}
    options["shared"] = [*options["cluster"], "--shared-output"]
    output(STATUSES, "Bern\nOslo\n", "--output-format", "csv", "-r7", "-o", "out", *options[mode])
    frames = [pandas.read_csv(part) for part in Path("out").glob("part-*")]
    assert sorted(map(len, frames)) == [0, 0, 0, 0, 0, 1, 1]
    assert len({tuple(frame.columns) for frame in frames}) == 1
    expected = [(city, 2, 'a,"b"\n') for city in ("Bern", "Oslo")]
    assert sorted(pandas.concat(frames)[["city", "ok", "not\nok"]].itertuples(index=False)) == expected
    assert (
        duckdb.sql("""SELECT city, ok::INT, "not\nok" FROM read_csv('out/part-*') ORDER BY 1""").fetchall() == expected
    )


def test_printed_parts_have_one_header() -> None:
    text = output(STATUSES, "Bern\nOslo\n", "--output-format", "csv", "-r7")
    assert sorted(row["city"] for row in csv.DictReader(io.StringIO(text))) == ["Bern", "Oslo"]
    packed = output(STATUSES, None, "--output-format", "csv", "-r7", "--compress-output", "gzip")
    assert gzip.decompress(packed.encode(errors="surrogateescape")).decode() == text


@pytest.mark.parametrize("rows", ["[{'a': 1}]", "[(1,), (2,)]"])
def test_parts_with_different_columns_fail_the_job(rows: str) -> None:
    options = ["--output-format", "csv", "-r0", "--lines-per-task", "1"]
    text = error("def map(path, line): yield from eval(line)", rows + "\n[{'b': 2}]\n[]\n", *options)
    assert "the columns of the output files differ" in text


@pytest.mark.parametrize("reducers", ["2", "3", "7"])
def test_the_calls_of_the_manual_read_quotes_numbers_and_numeric_names(reducers: str) -> None:
    job = "def map(_, line): yield line, 1\ndef reduce(city, ones): yield {'city': city, 2020: sum(ones)}"
    output(job, 'A\nB\na "x"\n', "--output-format", "csv", "-r", reducers, "-o", "totals")
    modules = {"duckdb": duckdb, "glob": glob, "pandas": pandas}
    frame, relation = (eval(line, modules) for line in code_of_manual("duckdb.read_csv").splitlines())
    expected = [("A", 1), ("B", 1), ('a "x"', 1)]
    assert sorted(frame.itertuples(index=False)) == expected
    assert list(frame.select_dtypes("number")) == ["2020"]
    assert sorted(relation.fetchall()) == expected


@pytest.mark.parametrize("text", ["name,,\nann,,\nbob,blue,n/a\ncy,red,3\n", "tags\na|b|c\nd|e|007\nf|g|h\n"])
def test_a_title_that_could_be_the_header_fails_the_job(text: str) -> None:
    assert "could be the header" in error(ECHO, text, *READ)
    assert len(read(text, "--header-line", "1")[0]) == 3


def test_the_advice_for_quotes_with_backslashes_gives_the_rows() -> None:
    call = re.findall("`(.*?)`", error(ECHO, 'a;b\n1;"x \\"q\\"; y"\n', *READ))[0]
    job = f"import csv, io\ndef map_file(path, file): yield from {call}"
    assert json.loads(output(job, None, "-r0")) == {"a": "1", "b": 'x "q"; y'}


def test_the_advice_for_a_copy_with_a_late_unnamed_cell_gives_the_rows() -> None:
    text = "a,b,\n" + "1,2,\n" * HEAD_ROWS + "3,4,x\n"
    option = re.findall("`(--.*?)`", error(ECHO, text, *COPY))[-1]
    assert output(ECHO, None, *COPY, *option.split()) == text


def test_the_job_with_pandas_of_the_manual() -> None:
    job = code_of_manual("map_file")
    assert output(job, "city,amount\nOslo,2.5\nNA,1\nOslo,4\n") == "NA\t1.0\nOslo\t6.5\n"


@pytest.mark.parametrize("before", [0, HEAD_ROWS])
def test_stray_quotes_that_pair_up_fail_the_job(before: int) -> None:
    text = "a\tb\n" + "0\tx\n" * before + '1\t"\n2\t"\n3\tx\n'
    assert f"line {before + 2}: quotes join the lines" in error(ECHO, text, *READ)
    assert len(read(text, "--quoting", "none")[0]) == before + 3
    assert read('a\tb\n1\t"x\ny"\n') == ([{"a": "1", "b": "x\ny"}], "")


def test_a_long_row_fails_the_job_even_if_the_header_is_named() -> None:
    assert "shifted" in error(ECHO, "a,b\nx,y,z\n", *READ, "--header-line", "1")


def test_parts_without_a_header_are_one_table_with_given_names() -> None:
    output("def map(path, line): yield line, 1" + SUM, "Bern\nOslo\n", "--output-format", "csv", "-r7", "-o", "out")
    frames = [pandas.read_csv(part, names=["city", "count"]) for part in Path("out").glob("part-*")]
    expected = [("Bern", 1), ("Oslo", 1)]
    assert sorted(pandas.concat(frames).itertuples(index=False)) == expected
    query = "FROM read_csv('out/part-*', auto_detect = false, columns = {city: 'text', count: 'int'}) ORDER BY 1"
    assert duckdb.sql(query).fetchall() == expected


def read_each(texts: list[str], suffix: str = "csv") -> tuple[list[object], str]:
    Path("all").mkdir()
    for number, text in enumerate(texts):
        Path(f"all/{number:02}.{suffix}").write_text(text)
    code, stdout, stderr = run(ECHO, None, *READ, name="all")
    assert code == 0, stderr
    return [json.loads(line) for line in stdout.splitlines()], stderr


@pytest.mark.parametrize("count", [3, HEAD_ROWS - 3, 2 * HEAD_ROWS])
def test_a_signature_below_a_table_is_skipped_or_kept_on_request(count: int) -> None:
    text = "item,n,\n" + "hat,1,\n" * count + ",,\nChecked by,Ann,Monday"
    assert f"line {count + 3}: this could be a note" in error(ECHO, text, *READ)
    assert [row["item"] for row in read(text, "--skip-bad-records", "1")[0]] == ["hat"] * count
    assert read(text, "--all-rows")[0][-1] == {"item": "Checked by", "n": "Ann", "Unnamed: 2": "Monday"}


@pytest.mark.parametrize(
    "text",
    [
        "item,n,\nhat,1,\n,,\nChecked by,Ann,Monday\n",
        "item,n,\nhat,1,\n,,\nChecked by,Ann,Monday\nApproved by,Bob,Friday\n",
        "item,city,\nhat,Ulm,\ncap,Kiel,\n,,\nChecked by,Ann,Monday\n",
        "item\nhat\ncap\n\nChecked by,Ann\n",
    ],
)
def test_titles_that_could_be_the_table_fail_the_job(text: str) -> None:
    assert "could be" in error(ECHO, text, *READ)


@pytest.mark.parametrize("end", ["cap,3,new", "cap,NA,\nshoe,2,"])
def test_rows_below_a_blank_one_that_could_be_data_are_kept(end: str) -> None:
    text = "item,n,\n" + "hat,1,\n" * HEAD_ROWS + "\n" + end
    assert [row["item"] for row in csv.DictReader(io.StringIO(text))] == [
        row["item"] for row in read(text)[0] if isinstance(row, dict)
    ]


@pytest.mark.parametrize("suffix", ["csv", "tsv"])
def test_short_rows_do_not_change_the_separator(suffix: str) -> None:
    texts = []
    expected: list[object] = []
    for separator in ";\t|":
        for count in (1, 3, HEAD_ROWS):
            rows = [["item", "sizes", "note"], ["shoe", "40,41,42"], *[["hat", "S,M,L", "new"]] * count]
            texts.append("".join(separator.join(row) + "\n" for row in rows))
            expected += csv.DictReader(io.StringIO(texts[-1]), delimiter=separator)
    assert read_each(texts, suffix)[0] == expected


def test_a_short_row_does_not_settle_an_ambiguous_separator() -> None:
    text = "item\tprice, EUR\tcity\nhat\t1,5\tUlm\ncap\t2,5\tKiel\ncoat\t4,0\n"
    assert "the separator could be" in error(ECHO, text, *READ)
    assert "the separator could be" in error(ECHO, "Sales, by city\n" + text.replace(", EUR", ""), *READ)
    assert read_each([text], "tsv")[0][0] == {"item": "hat", "price, EUR": "1,5", "city": "Ulm"}


@pytest.mark.parametrize("separator", [*"\x01\x1f\x7f\xa0\u200b\t\\'-$é", "\U000e0001"], ids=ascii)
def test_the_advised_options_work_with_any_separator(separator: str) -> None:
    text = "1,2\n3,4\n".replace(",", separator)
    [_, advice] = re.findall("`(--.*?)`", error(ECHO, text, *READ, f"--delimiter={separator}"))
    assert read(text, *shlex.split(advice))[0] == [["1", "2"], ["3", "4"]]


@pytest.mark.parametrize(
    ("name", "first", "row", "fails"),
    [
        ("a.tsv", "city\tamount", "Oslo\t2.5", True),
        ("a.tsv", "Rome\t1", "Oslo\t2.5", False),
        ("a.tsv", "Rome\tItaly", "Oslo\tNorway", False),
        ("a.tsv", "Rome\t", "Oslo\t2.5", False),
        ("a.csv", "city,country", "Oslo,Norway", True),
        ("a.csv", "city,amount,2020", "Oslo,2.5,1", True),
        ("a.csv", "Rome,2020-01-01", "Oslo,2020-01-02", False),
    ],
)
def test_only_a_header_is_missed_in_the_parts_of_a_file(name: str, first: str, row: str, fails: bool) -> None:
    code, _, stderr = run(ECHO, f"{first}\n" + f"{row}\n" * 100, "-r0", "--lines-per-task", "60", name=name)
    assert ("looks like a header" in stderr, code) == (fails, int(fails))
