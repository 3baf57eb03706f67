"""Tasks are processes in directories of their own. A job that expects otherwise is told so."""

from pathlib import Path

import pytest

from running import SUM, error, output


def test_caches_constants_and_temporary_files_are_allowed() -> None:
    job = """
        import configparser, logging, tempfile
        configparser.ConfigParser().read("optional.ini")
        log, own, shared, RATES, table = logging.getLogger(), {}, {}, {"A": 2}, None
        def upper(text):
            global table
            table = table or [1]
            log.debug(text)
            return shared.setdefault(text, text.upper())
        def map(path, line):
            with tempfile.NamedTemporaryFile(dir="."):
                yield own.setdefault(line, upper(line)), RATES["A"] * table[0]
        def reduce(key, values):
            yield upper(key), RATES[key] * sum(values) * table[0]
    """
    assert output(job, "a\n") == "A\t4\n"


@pytest.mark.parametrize(
    "found",
    [
        "configparser.ConfigParser().read(pathlib.Path(__file__).with_name(line + '.ini'))",
        "glob.glob('*.ini')",
        "list(pathlib.Path().glob('*.ini'))",
    ],
)
def test_a_file_beside_the_job_is_named_until_it_is_shipped(found: str) -> None:
    Path("settings.ini").touch()
    job = f"import configparser, glob, pathlib\ndef map(path, line): yield str(bool({found}))"
    assert "looks for settings.ini" in error(job, "settings", "-r0")
    assert output(job, None, "-r0", "--file", "settings.ini") == "True\n"


def test_a_table_that_both_functions_load_is_allowed(place: list[str]) -> None:
    job = """
        RATES = {}
        def load(): RATES or RATES.update(a=2)
        def map(path, line): load(); yield line, RATES[line]
        def reduce(key, values): load(); yield key, sum(values) * RATES[key]
    """
    assert output(job, "a\n", *place) == "a\t4\n"


def test_a_string_is_not_taken_for_a_file() -> None:
    Path("page.views").touch()
    job = "import os\ndef map(path, line): yield 'page.views', int(os.path.exists(path))"
    assert output(job + SUM, "a\n") == "page.views\t1\n"


def test_a_written_file_is_named(place: list[str]) -> None:
    job = "def map(path, line): print(line, file=open('rejected.txt', 'a'))"
    assert "has written rejected.txt" in error(job, "a", "-r0", *place)


def test_a_file_that_stays_open_is_flushed(tmp_path: Path) -> None:
    output(f"log = open({str(tmp_path / 'log')!r}, 'w')\ndef map(path, line): print(line, file=log)", "a", "-r0")
    assert Path("log").read_text() == "a\n"


def test_the_runner_starts_in_an_ascii_locale() -> None:
    options = ["--format", "csv", "--env", "LC_ALL=C", "--env", "PYTHONUTF8=0"]
    assert output("def map(path, row): yield row['a'], 1" + SUM, "a\né\n", *options) == "é\t1\n"


def test_the_top_level_has_the_variables_of_a_module() -> None:
    job = "a = 2\nb = eval('a + 1', locals())\nexec('c = b + 1', vars())\ndef map(path, line): yield b, c"
    assert output(job, "a", "-r0") == "3\t4\n"


def test_a_neighbour_hides_a_library_only_if_the_job_uses_its_names() -> None:
    Path("random.py").write_text("import random\nprint(random.randint(1, 6))")
    Path("colorsys.py").write_text("OWN = 2")
    job = "import colorsys, random\ndef map(path, line): yield random.randint(1, 1), colorsys.OWN"
    assert output(job + SUM, "a") == "1\t2\n"


def test_a_user_string_is_text_and_a_series_names_its_loss() -> None:
    job = "from collections import UserString as S\ndef map(_, line): yield from [(S(line), [S(line)]), S(line)]"
    assert output(job, "ab", "-r0") == 'ab\t["ab"]\nab\n'
    job = "import pandas\ndef map(_, line): yield pandas.Series({'a': 1, 'b': 2})"
    assert "lose the index" in error(job, None, "-r0")


def test_the_thread_for_progress_runs_before_the_task_can_end() -> None:
    job = """
        import _thread, time
        start, begun = _thread.start_new_thread, []
        def late(function, arguments):
            time.sleep(0.1)
            begun.append(1)
            function(*arguments)
        _thread.start_new_thread = lambda *arguments: start(late, arguments)
        def map(path, line): yield str(begun)
    """
    assert output(job, "a", "-r0") == "[1]\n"


def test_batches_keep_the_order_and_the_limit_of_a_record() -> None:
    job = """
        VALUES = [*range(5000), "é" * 450, b"bytes", 0.5, "\\udcff\\t", 10**900, None, True, [1]] * 2
        def map(path, line): yield from (("key", value) for value in VALUES)
        def reduce(key, values): yield key, repr(list(values)) == repr(VALUES)
    """
    assert output(job, "a", "--max-record", "1K") == "key\ttrue\n"
