"""Compares the CPU time of MapReduce jobs with that of their alternatives, in alternating rounds.

CPU time is user and system time, with all child processes. The exit code is 1 if two outputs differ or a median ratio
exceeds its limit. The comparison `split` measures elapsed time instead, so it needs two idle CPUs.
The comparison `keys` needs DuckDB: pip install duckdb

With --memory, it instead runs README's job on ten times the input, and fails if the command and its Python processes
together exceed the job's --memory. That needs 3 GB of disk.
"""

import argparse
import hashlib
import json
import os
import random
import resource
import shutil
import statistics
import string
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path

from peak import peak_mib

ROOT = Path(__file__).resolve().parents[2]
JOB = ROOT / "examples/word_count.py"
MEMORY_MIB = 256
TINY_FILES = 500
LINES_PER_TINY_FILE = 20
# Drawing 11.5 million words of 8 letters from this many gives 100 MB with about 4.3 million different ones.
VOCABULARY = 4_800_000
WORD_LETTERS = 8
WORDS_PER_LINE = 10
LINES = 1_150_000
TABLE_BYTES = 200_000_000
CITIES = 1000

MAPPER = """
import sys
write = sys.stdout.write
for line in sys.stdin:
    for word in line.split():
        write(f"{word}\\t1\\n")
"""
REDUCER = """
import sys
write = sys.stdout.write
last, total = None, 0
for line in sys.stdin:
    word, _, count = line.partition("\\t")
    if word != last:
        if last is not None:
            write(f"{last}\\t{total}\\n")
        last, total = word, 0
    total += int(count)
if last is not None:
    write(f"{last}\\t{total}\\n")
"""
LOOP = f"""
import collections, os, runpy
job = runpy.run_path({str(JOB)!r})
def main(map, reduce):
    groups = collections.defaultdict(list)
    for line in open("text.txt"):
        for key, value in map("text.txt", line[:-1]):
            groups[key].append(value)
    os.mkdir("out")
    with open("out/part-0", "w") as out:
        for key in sorted(groups):
            for key, value in reduce(key, groups[key]):
                out.write(f"{{key}}\\t{{value}}\\n")
main(job["map"], job["reduce"])
"""
TABLE_LOOP = """
import collections, csv, os
def main():
    groups = collections.defaultdict(list)
    for row in csv.DictReader(open("sales.csv", newline="")):
        groups[row["city"]].append(float(row["amount"]))
    os.mkdir("out")
    with open("out/part-0", "w") as out:
        for city in sorted(groups):
            out.write(f"{city}\\t{sum(groups[city])}\\n")
main()
"""
# DuckDB need not sort its output, and may split at spaces instead of looking for letters.
DUCKDB = f"""
import duckdb, os
os.mkdir("out")
settings = {{"memory_limit": "{MEMORY_MIB}MiB", "temp_directory": "spill", "preserve_insertion_order": False}}
duckdb.connect(config=settings).execute('''
    COPY (
        SELECT word, count(*) FROM (
            SELECT unnest(string_split(line, ' ')) AS word
            FROM read_csv('keys.txt', columns = {{'line': 'VARCHAR'}}, header = false, auto_detect = false)
        ) GROUP BY word
    ) TO 'out/part-0' (FORMAT csv, DELIMITER '\\t', HEADER false)
''')
"""


@dataclass
class Comparison:
    title: str
    first: list[str]
    second: list[str]
    # The highest acceptable ratio of the first time to the second.
    limit: float
    is_elapsed_time: bool = False


def job(binary: str, source: str, *arguments: str) -> list[str]:
    return [binary, "mr", "run", *arguments, "--input", source, "--output", "out", "--memory", f"{MEMORY_MIB}M"]


def generate_text(binary: str, size: str) -> None:
    command = [binary, "mr", "generate", "text", "--size", size, "--to", "text.txt"]
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)


def scripts(binary: str) -> Comparison:
    generate_text(binary, "16M")
    Path("mapper.py").write_text(MAPPER)
    Path("reducer.py").write_text(REDUCER)
    reducer = "python3 reducer.py"
    streaming = job(binary, "text.txt", "--mapper", "python3 mapper.py", "--combiner", reducer, "--reducer", reducer)
    return Comparison("job.py with combine / streaming scripts", job(binary, "text.txt", str(JOB)), streaming, 1)


def loop(binary: str) -> Comparison:
    generate_text(binary, "16M")
    return Comparison("job.py / a plain loop", job(binary, "text.txt", str(JOB)), [sys.executable, "-c", LOOP], 3)


def versions(binary: str, other: str) -> Comparison:
    generate_text(binary, "16M")
    first, second = (job(program, "text.txt", str(JOB)) for program in (binary, other))
    return Comparison("job.py / the same with the other program", first, second, 1.1)


def files(binary: str) -> Comparison:
    generate_text(binary, "1M")
    lines = Path("text.txt").read_text().splitlines(keepends=True)[: TINY_FILES * LINES_PER_TINY_FILE]
    Path("one.txt").write_text("".join(lines))
    Path("tiny").mkdir()
    for number in range(TINY_FILES):
        Path(f"tiny/{number}.txt").write_text("".join(lines[number::TINY_FILES]))
    title = f"job.py on {TINY_FILES} files / on one file"
    return Comparison(title, job(binary, "tiny", str(JOB)), job(binary, "one.txt", str(JOB)), 2)


def keys(binary: str) -> Comparison:
    generator = random.Random(1)
    to_letters = (string.ascii_lowercase * 10)[:256].encode()
    letters = generator.randbytes(VOCABULARY + WORD_LETTERS).translate(to_letters)
    with open("keys.txt", "wb") as file:
        for _ in range(LINES):
            starts = generator.choices(range(VOCABULARY), k=WORDS_PER_LINE)
            file.write(b" ".join([letters[start : start + WORD_LETTERS] for start in starts]) + b"\n")
    return Comparison("wc with many keys / DuckDB", job(binary, "keys.txt", "wc"), [sys.executable, "-c", DUCKDB], 1)


def table_job(binary: str, size: int = TABLE_BYTES, cities: int = CITIES) -> list[str]:
    """Writes the job of README.md and its input, and returns its command."""
    section = (ROOT / "README.md").read_text().split("## Run a MapReduce job")[1]
    Path("sales.py").write_text(section.split("```python\n")[1].split("```")[0])
    draw = random.Random(1).randrange
    notes = ["", "", "paid by card", "gift", '"late, but complete"']
    rows = "".join(
        f"{draw(10**7)},2024-{draw(1, 13):02}-{draw(1, 29):02},City {draw(cities)},{draw(10**5) / 100},{note}\n"
        for note in notes * 10_000
    )
    with open("sales.csv", "w") as file:
        file.write("order,date,city,amount,note\n")
        file.writelines([rows] * round(size / len(rows)))
    return job(binary, "sales.csv", "sales.py", "--format", "csv")


def table(binary: str) -> Comparison:
    command = [*table_job(binary), "--whole-files"]
    return Comparison("README's job / a plain loop", command, [sys.executable, "-c", TABLE_LOOP], 1.3)


def split(binary: str) -> Comparison:
    title = "elapsed time of README's job in two slots / a plain loop"
    command = [*table_job(binary), "--slots", "2"]
    return Comparison(title, command, [sys.executable, "-c", TABLE_LOOP], 1, is_elapsed_time=True)


COMPARISONS = {prepare.__name__: prepare for prepare in (scripts, loop, files, keys, table, split)}


def cpu_time_of_children() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def seconds(command: list[str], is_elapsed_time: bool) -> float:
    shutil.rmtree("out", ignore_errors=True)
    clock = time.monotonic if is_elapsed_time else cpu_time_of_children
    before = clock()
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)
    return clock() - before


def summarize_output() -> tuple[int, bytes]:
    """Returns the number of lines of the output, and a hash that does not depend on their order."""
    command = ["sort", *map(str, Path("out").glob("part-*"))]
    lines = subprocess.check_output(command, env={**os.environ, "LC_ALL": "C"}, stdin=subprocess.DEVNULL)
    return lines.count(b"\n"), hashlib.sha256(lines).digest()


def measure(comparison: Comparison, rounds: int) -> tuple[list[float], list[float]]:
    """Returns the times of the first command, and those of the second."""
    times: tuple[list[float], list[float]] = ([], [])
    outputs = set()
    for number in range(rounds):
        sides = list(zip((comparison.first, comparison.second), times, strict=True))
        for command, measured in reversed(sides) if number % 2 else sides:
            measured.append(seconds(command, comparison.is_elapsed_time))
            if number == 0:
                outputs.add(summarize_output())
        if len(outputs) != 1 or any(lines == 0 for lines, _ in outputs):
            sys.exit(f"{comparison.title}: the outputs differ, or are empty")
    return times


def compare(comparison: Comparison, rounds: int) -> bool:
    """Prints the result. Returns whether the ratio is within its limit."""
    times = measure(comparison, rounds)
    ratios = [first / second for first, second in zip(*times, strict=True)]
    ratio = statistics.median(ratios)
    print(
        f"{comparison.title}: {statistics.median(times[0]):.2f} s / {statistics.median(times[1]):.2f} s, "
        f"ratio {ratio:.2f} ({min(ratios):.2f} to {max(ratios):.2f}), limit {comparison.limit}",
        flush=True,
    )
    return ratio <= comparison.limit


def stays_within_memory(binary: str, cities: int) -> bool:
    shutil.rmtree("out", ignore_errors=True)
    peak = peak_mib([*table_job(binary, 10 * TABLE_BYTES, cities), "--slots", "2"])
    if summarize_output()[0] != cities:
        sys.exit(f"the output does not have {cities} keys")
    print(f"README's job on ten times the input, keys: {cities}: {peak:.0f} MiB, limit {MEMORY_MIB}", flush=True)
    return peak <= MEMORY_MIB


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=os.path.abspath, help="the program quorate")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--only", choices=COMPARISONS, action="append", help="run only this comparison")
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--against", type=os.path.abspath, help="also compare job.py with this other version")
    mode.add_argument("--json", action="store_true", help="print the times of every round, and check no limit")
    mode.add_argument("--memory", action="store_true", help="measure the memory of a large job instead")
    arguments = parser.parse_args()
    # A version manager's wrapper for python3 would add its own CPU time to each process.
    os.environ["PATH"] = os.pathsep.join([os.path.dirname(sys.executable), os.environ["PATH"]])
    with tempfile.TemporaryDirectory() as directory:
        os.chdir(directory)
        names = arguments.only or COMPARISONS
        if arguments.memory:
            passed = [stays_within_memory(arguments.binary, cities) for cities in (CITIES, 1)]
            sys.exit(0 if all(passed) else 1)
        if arguments.json:
            print(json.dumps({name: measure(COMPARISONS[name](arguments.binary), arguments.rounds) for name in names}))
            return
        passed = [compare(COMPARISONS[name](arguments.binary), arguments.rounds) for name in names]
        if arguments.against:
            passed.append(compare(versions(arguments.binary, arguments.against), arguments.rounds))
    sys.exit(0 if all(passed) else 1)


if __name__ == "__main__":
    main()
