"""A map task with random keys gives other output when it runs again, and still each record is in the output once."""

from pathlib import Path

from running import output

# The third reducer damages the output of the map tasks, as a lost worker would.
JOB = """
import glob, os, random
def map(path, line):
    yield random.randrange(64), line
def reduce(key, lines):
    if os.environ["mapreduce_task_partition"] == "2" and not os.path.exists(HOME + "/damaged"):
        open(HOME + "/damaged", "w").close()
        for name in glob.glob(HOME + "/scratch/*/map-*.out"):
            os.truncate(name, 0)
    yield from lines
"""


def test_finished_reducers_run_again(tmp_path: Path) -> None:
    lines = [str(number) for number in range(2000)]
    Path("scratch").mkdir()
    options = ["-r4", "--slots", "1", "--scratch", "scratch"]
    found = output(f"HOME = {str(tmp_path)!r}{JOB}", "\n".join(lines), *options)
    assert sorted(found.split()) == sorted(lines)
    assert Path("damaged").exists()
