"""Habits from plain loops over a dict of lists: those that work in a job, and those that fail it."""

import os
import random
import subprocess
import sys
from pathlib import Path

import pyarrow.parquet
import pytest

from running import ECHO, PROGRAM, SUM, command, error, output, run, seeds

NUMBERS = "1\n2\n3\n"


def reducing(expression: str) -> str:
    imports = "import heapq, itertools, statistics" + (", numpy as np" if "np." in expression else "")
    return (
        f"{imports}\ndef map(path, line): yield 'k', int(line)\ndef reduce(key, values):\n    yield key, {expression}\n"
    )


@pytest.mark.parametrize(
    "expression",
    [
        "([v for v in values if v < 2], [v for v in values if v > 2])",
        "[(a, b) for a in 'xy' for b in values]",
        "any(v > 1 for v in values) and sum(values)",
        "[v in values for v in (2, 1)]",
        "(np.max(values), np.sum(values))",
        "f'{values}'",
        "[any(v == wanted for v in values) for wanted in (2, 1)]",
        "[sum(itertools.islice((v for v in values if v % 2 == kind), 5)) for kind in (0, 1)]",
        "[sum(itertools.islice((v for v in values if v % 2 == kind), 1)) for kind in (0, 1)]",
        "sum(a < b for a in values for b in values)",
        "(len(values), values[0], values[-1], values[1:], list(reversed(values)), bool(values))",
        "[heapq.nlargest(n, values) for n in (1, 2)]",
    ],
)
def test_the_values_can_be_read_again(expression: str) -> None:
    names = {"values": [1, 2, 3]}
    exec("import itertools, statistics, heapq, numpy as np", names)
    expected = eval(expression, names)
    assert output(reducing(f"str({expression})"), NUMBERS) == f"k\t{expected}\n"


@pytest.mark.parametrize(
    ("expression", "expected"),
    [
        ("(next(values), sum(v for v in values))", "[1,5]"),
        ("(next(values), len(values), values[0], sum(values), list(values))", "[1,2,2,5,[2,3]]"),
        ("[(first, next(values, None)) for first in values]", "[[1,2],[3,null]]"),
        ("(list(itertools.islice(rest := iter(values), 1)), list(rest))", "[[1],[2,3]]"),
        ("[first + sum(rest) for first, *rest in [values]]", "[6]"),
        ("(next(rest := iter(values)), sum(rest))", "[1,5]"),
        ("len(list(values) if iter(values) is values else values)", "3"),
        ("round(statistics.harmonic_mean(values), 2)", "1.64"),
        ("(list(zip(rest := iter(values), rest)), list(rest))", "[[[1,2]],[]]"),
        ("values == [1, 2, 3]", "true"),
        ("[sum(copy) for copy in itertools.tee(values)]", "[6,6]"),
        ("statistics.mean(values)", "2"),
        ("heapq.nlargest(2, values)", "[3,2]"),
        ("sum(map(abs, values))", "6"),
        ("reduce(lambda a, b: a - b, values)", "-4"),
        ("values", "[1,2,3]"),
        ("{v: v for v in values}.keys()", "[1,2,3]"),
        ("np.sum(values)", "6"),
        ("[np.int64(3), np.bool_(False), np.float32(0.1)]", "[3,false,0.1]"),
        pytest.param("np.arange(1536)", str(list(range(1536))).replace(" ", ""), id="vector"),
    ],
)
def test_ordinary_reducers_are_right_without_a_warning(expression: str, expected: str) -> None:
    assert output(reducing(expression), NUMBERS) == f"k\t{expected}\n"


@pytest.mark.parametrize(
    ("job", "expected"),
    [
        (reducing("values.sort()"), "list(values)"),
        (reducing("[float('inf')]"), "JSON has no infinite"),
        (reducing("[object()]"), "cannot hold the data"),
        (reducing("breakpoint()"), "--inline"),
        ("def map(path, line): yield 'US'" + SUM, "is not a pair"),
        ("def map(path, line): return 'US', 'UK'" + SUM, "not a list of pairs"),
    ],
)
def test_mistakes_fail_with_their_remedy(job: str, expected: str) -> None:
    assert expected in error(job, NUMBERS)


@pytest.mark.parametrize(
    ("job", "expected"),
    [
        ("def map(path, line): return ('a', 1), ('b', 2)", "pair of pairs"),
        ("def map(path, line):\n yield 'a', 1\n return 'b', 1", "drops it"),
        (
            "import decimal\ndef map(*_): yield 1, decimal.Decimal(1)\ndef combine(k, v): yield k, len(list(v))",
            "two steps",
        ),
        ("def map(path, line): yield 1, line\ndef combine(k, v): yield k, len(v)", "two steps"),
        ("def map(path, line): yield 1, 1\ndef map_batch(path, lines): yield 1, 1", "both map and map_batch"),
        ("def map(path, line): return {('a', 1): 2}", "whose values would be dropped"),
        ("def map(path, line): yield 1, 5\ndef combine(k, v): yield k, sum(v) / len(v)", "two steps"),
        ("def map(path, line): yield 'a', 1\ndef combine(key, values): yield 'b', sum(values)", "changes the key"),
    ],
)
def test_what_would_give_a_wrong_result_fails(job: str, expected: str) -> None:
    assert expected in error(job + SUM, NUMBERS * 2, "--lines-per-task", "3")


def test_a_combiner_may_choose_a_value_at_random() -> None:
    job = "import random\n" + reducing("random.choice(values)") + "combine = reduce"
    assert output(job, NUMBERS * 9) in ("k\t1\n", "k\t2\n", "k\t3\n")


def test_equal_keys_are_one_group_with_the_first_key() -> None:
    job = "from datetime import datetime as D\ndef map(path, line): yield eval(line), 1\n"
    job += "def reduce(key, ones): yield str(key), sum(ones)"
    times = [f"D.fromisoformat('2024-{time}')" for time in ("03-01T00:00+01:00", "02-29T23:00+00:00")]
    keys = "\n".join(["5.0", "5", "True", "1", "float('nan')", "float('nan')", *times])
    for tasks in (["--lines-per-task", "3", "-r2"], []):
        lines = sorted(output(job, keys, *tasks).splitlines())
        assert lines == ["2024-03-01 00:00:00+01:00\t2", "5.0\t2", "True\t2", "nan\t2"]


def test_json_has_null_for_nan() -> None:
    job = "def map(path, line): yield 'NaN', [float('nan'), 'NaN']; yield 'lone', float('nan')"
    assert output(job, "a", "-r0") == 'NaN\t[null,"NaN"]\nlone\tNaN\n'
    assert output(job, None, "-r0", "--output-format", "jsonl") == '["NaN",[null,"NaN"]]\n["lone",null]\n'


def test_a_large_group_is_a_list_in_bounded_memory() -> None:
    job = """
        def map(path, line):
            for number in range(int(line)):
                yield "numbers", number
            for number in range(4000):
                yield "rows", ("table", {"n": number, "text": "x" * 1000})
        def reduce(key, values):
            if key == "rows":
                for _, row in values:
                    row["n"] *= 2
                for row in [row for _, row in values if row["n"] % 100 == 2]:
                    row["is_marked"] = True
                marked = sum("is_marked" in row for _, row in values)
                yield key, sum(row["n"] for _, row in values), values[1][1]["n"], marked
                return
            yield key, next(values), len(values), values[-1], any(values), sum(values), max(values)
            yield "peak", int(open("/proc/self/status").read().split("VmHWM:")[1].split()[0])
    """
    peaks = []
    for count in (500_000, int(os.environ.get("QUORATE_MR_VALUES", "2000000"))):
        numbers, peak, rows = output(job, f"{count}\n").splitlines()
        assert numbers == f"numbers\t0\t{count - 1}\t{count - 1}\ttrue\t{sum(range(count))}\t{count - 1}"
        assert rows == f"rows\t{2 * sum(range(4000))}\t2\t80"
        peaks.append(int(peak.split()[1]))
    print("peaks in KiB:", peaks)
    assert peaks[1] < 1.3 * peaks[0]


def test_map_reaches_both_the_builtin_and_the_function_of_the_file() -> None:
    job = """
def map(path, line):
    map.calls += 1
    if "," in line:
        for part in map(str.strip, line.split(",")):
            yield from map(path, part)
    else:
        yield line, WEIGHT * map.calls
map.calls = 0
WEIGHT = sum(map(int, "55"))
"""
    assert output(job + SUM, "a, b\n") == "a\t20\nb\t30\n"


def test_all_tasks_hash_alike() -> None:
    assert output("def map(path, line): yield hash('a'), 1" + SUM, NUMBERS, "--lines-per-task", "1").endswith("\t3\n")


def test_the_output_has_lines_and_rows_of_any_length() -> None:
    job = "def map(path, line): yield from [line, 'US', line.split(), (1, None, 'a\\tb'), {'a': 1, 'b': 2}]"
    assert output(job, "1\tann\t30\n", "-r0") == '1\tann\t30\nUS\n1\tann\t30\n1\t\t"a\\tb"\n{"a":1,"b":2}\n'


PRELUDE = """
import collections, datetime, enum
Point = collections.namedtuple("Point", "x y")
Level = enum.IntEnum("Level", "LOW HIGH")
Color = enum.Enum("Color", "RED BLUE")
def map(path, line):
    yield eval(line)
"""
NUMERIC = ["0", "1", "True", "Level.HIGH", "2", "5", "5.0", "9.99", "10", "12.5", "-1", "-1.5", "-2", "-0.25", "1e30"]
NUMERIC += ["10**30", "2**53 + 1", "2.0**53", "1e999", "-1e999"]
TEXT = ["''", "'a'", "'a\\t'", "'a\\0'", "'a b'", "'\\n'", "'é'", "'😀'", "'\\uffff'"]
UNORDERED = ["None", "Color.RED", "Color.BLUE", "frozenset([1, 9])", "frozenset([9, 1])", "b'a'", "datetime.date.max"]
# What `reduce` makes of the values, and what `combine` does.
REDUCERS = [
    ("list(values)", None),
    ("list(values)", "values"),
    ("sum(values)", "[sum(values)]"),
    ("max(values)", "[max(values)]"),
    ("len(list(values))", "[len(list(values))]"),
    ("[max(values), sum(values)]", None),
]


@pytest.mark.parametrize("seed", seeds(10))
def test_a_random_job_equals_the_plain_loop_or_names_the_difference(seed: int) -> None:
    draw = random.Random(seed)
    tuples = [f"{draw.choice(['', '', '', 'Point'])}({number}, {text})" for number in NUMERIC[:9] for text in TEXT[:2]]
    pool = draw.choice([NUMERIC, NUMERIC, TEXT, tuples, UNORDERED + TEXT[:2] + NUMERIC[:3]])
    keys = draw.sample(pool, draw.randint(2, len(pool)))
    reducer, combiner = draw.choice(REDUCERS)
    values = NUMERIC + TEXT + ["None", "{'a': [Color.RED]}"] if reducer == "list(values)" else ["1", "-7", "0.5", "99"]
    lines = [f"{draw.choice(keys)}, {draw.choice(values)}" for _ in range(draw.randint(1, 80))]
    job = (
        f"{PRELUDE}def reduce(key, values): yield ascii((sorted(key) if type(key) is frozenset else key, {reducer}))\n"
    )
    if combiner:
        job += f"def combine(key, values): return [(key, value) for value in {combiner}]\n"
    options = draw.choice([["-r1"], ["-r3"], ["-r3", "--total-order"], ["--inline"]]) + draw.choice([[], ["--reverse"]])
    options += ["--split", draw.choice(["400", "1M"])]

    names = {"__name__": "job"}
    exec(job, names)
    groups = {}
    for line in lines:
        for key, value in names["map"]("", line):
            groups.setdefault(key, []).append(value)
    is_ordered = pool in (NUMERIC, TEXT, tuples) and ("-r3" not in options or "--total-order" in options)
    order = sorted(groups, reverse="--reverse" in options) if is_ordered else groups
    expected = [line for key in order for line in names["reduce"](key, groups[key])]

    code, stdout, stderr = run(job, "\n".join(lines), *options)
    if not reducer.startswith("len"):
        arrange = list if is_ordered else sorted
        assert (code, arrange(stdout.splitlines()), stderr) == (0, arrange(expected), "")
    else:
        assert "two steps" in stderr if code else sorted(stdout.splitlines()) == sorted(expected)


def test_numpy_keys_are_plain_keys() -> None:
    keys = "[np.int8(5), 5, np.str_('a'), 'a', np.float32(0.5)]"
    job = f"import numpy as np\ndef map(path, line): return [(key, 1) for key in {keys}]"
    assert output(job + SUM, "x") == "0.5\t1\n5\t2\na\t2\n"


def test_saving_the_files_does_not_change_a_running_job() -> None:
    Path("helper.py").write_text("KEY = 'first'")
    job = f"""
import helper
def map(path, line):
    for name in ["job.py", "helper.py"]:
        with open({os.getcwd()!r} + "/" + name, "w") as file:
            file.write("raise SystemExit")
    yield helper.KEY, 1
"""
    assert output(job + SUM, NUMBERS, "--lines-per-task", "1", "--slots", "1") == "first\t3\n"


def test_neighbouring_modules_and_packages_are_found(place: list[str]) -> None:
    Path("package").mkdir()
    Path("package/part.py").write_text("from weights import WEIGHT")
    Path("weights.py").write_text("WEIGHT = 2")
    Path("helper.py").write_text(
        "import package.part\ndef map(_, line): yield package.part.WEIGHT, sum(map(int, line))"
    )
    assert output("from helper import map" + SUM, NUMBERS, *place) == "2\t6\n"


def test_inline_gives_the_terminal_to_the_debugger() -> None:
    Path("job.py").write_text(reducing("sum(values)").replace("    yield", "    breakpoint()\n    yield"))
    Path("input").write_text(NUMBERS)
    # The session gets a controlling terminal, which stops a reader outside its foreground process group.
    session = "import os, pty, sys; sys.exit(os.waitstatus_to_exitcode(pty.spawn(sys.argv[1:])))"
    words = [sys.executable, "-c", session, *command("-i", "input", "--inline")]
    screen = subprocess.check_output(words, input="p key * 3\nc\n", text=True)
    assert "'kkk'" in screen
    assert "k\t6" in screen


def test_overwrite_replaces_only_output_and_only_on_success(place: list[str]) -> None:
    options = ["-r0", "-o", "out", "--overwrite", *place]
    part = Path("out/part-m-00000")
    output(ECHO, "first\n", *options)
    error(ECHO + " / 0", "second\n", *options)
    assert part.read_text() == "first\n"
    assert "contains the earlier output" in error(ECHO, None, *options, name=".")
    assert output(ECHO + ".upper()", None, *options, name="out").startswith("out: ")
    assert part.read_text() == "FIRST\n"
    Path("out/notes.txt").touch()
    assert "notes.txt" in error(ECHO, None, *options)
    assert sorted(os.listdir()) == ["input", "job.py", "out"]


def test_the_job_of_the_readme() -> None:
    section = (Path(__file__).parents[2] / "README.md").read_text().split("## Run a MapReduce job")[1]
    Path("job.py").write_text(section.split("```python\n")[1].split("```")[0])
    write_input, job = section.split("```sh\n")[1].splitlines()[:2]
    subprocess.run(["sh", "-c", write_input], check=True)
    words = job.split("#")[0].split()[1:]
    assert subprocess.check_output([PROGRAM, *words], text=True) == "Bern\t1.0\nOslo\t6.5\n"


@pytest.mark.parametrize("result", ["0", "[key, sum(values)]"])
def test_a_reducer_that_returns_its_result_is_told_to_yield_it(result: str) -> None:
    assert "`yield key" in error(reducing("").replace("yield key,", f"return {result}"), NUMBERS)


def test_pandas_and_arrow_keep_their_data() -> None:
    job = """
        import pandas, pyarrow.parquet
        def map_file(path, file):
            for row in pyarrow.parquet.ParquetFile(file, pre_buffer=False).read(use_threads=False).to_pylist():
                yield "dicts", row
                yield "tuples", tuple(row.values())
        def reduce(key, values):
            yield key, pyarrow.array(pandas.DataFrame(values, columns=["name", "n"]).n)
    """
    pyarrow.parquet.write_table(pyarrow.table({"name": ["a"] * 100, "n": range(100)}), "input")
    numbers = ",".join(map(str, range(100)))
    assert output(job, None, "-r1") == f"dicts\t[{numbers}]\ntuples\t[{numbers}]\n"


def test_a_loop_over_batches_fails_unless_it_asks_for_the_iterator() -> None:
    job = """
        from itertools import islice
        def map(path, line): yield "a", int(line)
        def reduce(key, values):
            {}
            while batch := list(islice(values, 2)):
                yield key, sum(batch)
    """
    assert output(job.format("values = iter(values)"), "1\n2\n4\n") == "a\t3\na\t4\n"
    assert "`values = iter(values)`" in error(job.format(""), None)
