"""Chooses the figures of the pages. Each block stands between `<!-- NAME -->` and `<!-- /NAME -->`."""

import sys
import textwrap
from pathlib import Path
from statistics import median

from charts import Row, chart, comparison, number, table
from measure import CASES
from results import ROOT, load

PROCESSOR = "CPU time of the servers for a write, µs"
DELAY = "median delay of an event, ms"
MEMORY = "memory of a member, MiB"
WATCHERS = "put to the events of 1000 watchers, ms"
PAUSE = "pause after kill -9 of the leader, ms"
SILENCE = "pause after SIGSTOP of the leader, ms"
MEDIAN_PUT = "median, ms"
LONGEST_PUT = "longest pause, ms"
SETUPS = {"plain": "plain", "secure": "TLS, a user, 256 MiB", "distant": "the same, 10 ms apart"}


def kubernetes(nodes: int, *names: str) -> list[Row]:
    figures = load("kubernetes").figures | load("small-kubernetes").figures
    rows = [(name, figures[f"{nodes} nodes: {name}"]) for name in names]
    # A system that cannot keep up with the nodes may be faster at their rate than without a limit.
    paced = figures[f"{nodes} nodes: writes/s"]
    unlimited = figures[f"{nodes} nodes, highest rate: writes/s"]
    highest = {system: max(rounds, paced[system], key=median) for system, rounds in unlimited.items()}
    return [*rows, ("highest rate, writes/s", highest)]


def rates(cases: str, part: str = "small-values") -> list[Row]:
    rows = []
    for case in cases.split():
        op, clients, connections = case.split(":")
        who = "1 client" if clients == "1" else f"{clients} clients on {connections} connections"
        rows.append((f"{op}s/s, {who}", load(part).figures[case]))
    return rows


def others(part: str) -> list[Row]:
    return [row for row in load(part).figures.items() if row[0] not in CASES.split()]


def medians(part: str, figure: str, *systems: str) -> list[float]:
    return [median(load(part).figures[figure][system]) for system in systems]


def etcd_version() -> str:
    return load("small-values").facts["etcd"].split()[-1]


def quorate_version() -> str:
    return load("small-values").facts["quorate"].split(",")[0]


def machine() -> str:
    facts = load("small-values").facts
    text = (
        f"Measured on {facts['date'][:10]} with one build of Quorate {quorate_version()}, "
        f"etcd {etcd_version()}, {facts['redis'].replace('server v=', '')} "
        f"and DuckDB {load('python-jobs').facts['duckdb']}. "
        f"Processors: {facts['processor']}. Memory: {facts['memory']}. "
        f"Synced writes of 4 KiB: {facts['synced writes of 4 KiB'].replace(' /s', ' a second')}."
    )
    return textwrap.fill(text, 120)


def transactions() -> str:
    base_latency, base_rate = medians("transactions", "1", "LATENCY_MS", "TXNS/S")
    rows = []
    for shards in load("transactions").figures:
        latency, rate = medians("transactions", shards, "LATENCY_MS", "TXNS/S")
        rows.append([shards, number(latency), f"{latency / base_latency:.2f}", number(rate), f"{rate / base_rate:.2f}"])
    return table(["shards", "latency of 1 client, ms", "ratio", "transactions/s of 64 clients", "ratio"], rows)


def memory() -> str:
    rows = ([size, *map(number, medians("memory", size, "FILLED", "PEAK"))] for size in load("memory").figures)
    return table(["bytes of a value", "after the keys are written, MiB", "peak while they are overwritten, MiB"], rows)


def jobs() -> str:
    titles = {"wc": "word count of 128 MiB, against `mawk`", "sort": "sort of 512 MiB, against `LC_ALL=C sort`"}
    rows = ([title, *map(number, medians("jobs", job, "quorate", "rival"))] for job, title in titles.items())
    return table(["", "`quorate mr run`, s", "the other program, s"], rows)


def python_jobs() -> str:
    titles = {
        "table": ("the README's job on one CSV file of 200 MB", "a plain loop over `csv.DictReader`"),
        "split": ("the same in two slots, in elapsed time", "the same loop"),
        "loop": ("word count in `job.py` with `combine`, 16 MiB", "a plain loop over a dict of lists"),
        "scripts": ("the same word count", "the same as streaming scripts"),
        "files": ("the same on 500 files of 20 lines", "the same lines in one file"),
        "keys": ("built-in word count, 100 MB with 4.4 million distinct words", "DuckDB, which does not sort"),
    }
    rows = []
    for name, (job, rival) in titles.items():
        first, second = (load("python-jobs").figures[name][side] for side in ("first", "second"))
        ratio = median(ours / theirs for ours, theirs in zip(first, second, strict=True))
        rows.append([job, number(median(first)), rival, number(median(second)), f"{ratio:.2f}"])
    return table(["job", "time, s", "compared with", "time, s", "median ratio"], rows)


def shards() -> str:
    titles = {
        "idle: CPU_MS/S": "idle: CPU time per second, ms",
        "puts of 64 clients on 64 connections: CPU_US/PUT": "a connection each: CPU time per put, µs",
        "puts of 64 clients on 64 connections: PUTS/S": "a connection each: puts/s",
        "puts of 64 clients on 4 connections: CPU_US/PUT": "4 shared connections: CPU time per put, µs",
        "puts of 64 clients on 4 connections: PUTS/S": "4 shared connections: puts/s",
    }
    figures = load("shards").figures
    rows = (
        [title, *(number(median(figures[name][it])) if it in figures[name] else "" for it in ("1", "16", "256"))]
        for name, title in titles.items()
    )
    return table(["", "1 shard", "16 shards", "256 shards"], rows)


def pair(figure: dict[str, list[float]]) -> list[str]:
    """Returns the cells of Quorate and of etcd."""
    return [number(median(figure[it])) if figure[it] else "fails" for it in ("quorate-etcd", "etcd")]


def faults() -> str:
    figures = load("faults").figures
    titles = dict.fromkeys(name.split(": ")[0] for name in figures)
    rows = ([it, *pair(figures[f"{it}: {MEDIAN_PUT}"]), *pair(figures[f"{it}: {LONGEST_PUT}"])] for it in titles)
    return table(["fault at the leader", "median put, ms: Quorate", "etcd", "longest put, ms: Quorate", "etcd"], rows)


def sick_leader() -> list[Row]:
    figures = load("faults").figures
    return [
        ("pause after the leader's disk stalls, ms", figures[f"stalled syncs: {LONGEST_PUT}"]),
        ("pause after the leader's peer port is blocked, ms", figures[f"peer port blocked inward: {LONGEST_PUT}"]),
        ("median put after the leader's disk slows to 200 ms a sync, ms", figures[f"syncs of 200 ms: {MEDIAN_PUT}"]),
        ("median put after the leader's links slow by 100 ms, ms", figures[f"links 100 ms slower: {MEDIAN_PUT}"]),
    ]


def lead(name: str) -> float:
    """Returns how many times as fast as etcd Quorate is in a row of the sweep."""
    ours, theirs = medians("sweep", name, "quorate-etcd", "etcd")
    return theirs / ours if name.endswith("ms") else ours / theirs


def sweep() -> str:
    figures = load("sweep").figures

    def cell(name: str) -> str:
        return f"{number(median(figures[name]['quorate-etcd']))} (**{lead(name):.1f}**)" if name in figures else ""

    calls = [name.removeprefix("secure: ") for name in figures if name.startswith("secure: ")]
    return table(["", *SETUPS.values()], ([call, *(cell(f"{setup}: {call}") for setup in SETUPS)] for call in calls))


def silence() -> Row:
    return SILENCE, load("sweep").figures[f"silent: {SILENCE}"]


def worst() -> Row:
    name = min(load("sweep").figures, key=lead)
    setup, call = name.split(": ")
    where = " with members 10 ms apart" if setup == "distant" else ""
    unit = "" if name.endswith("ms") else ", calls/s"
    return f"Quorate's [worst call](docs/performance.md#other-calls): {call}{where}{unit}", load("sweep").figures[name]


def headline() -> str:
    rows = [
        *rates("put:1:1 put:64:4 get:64:4"),
        *((f"the load of 100,000 Kubernetes nodes: {name}", figure) for name, figure in kubernetes(100_000)),
        (WATCHERS, load("small-values").figures[WATCHERS]),
        (PAUSE, load("small-values").figures[PAUSE]),
        silence(),
        *sick_leader(),
        worst(),
    ]
    head = ["", f"Quorate {quorate_version()}", f"etcd {etcd_version()}"]
    return table(head, ([title, *pair(figure)] for title, figure in rows))


def fill(page: Path, blocks: dict[str, str]) -> str:
    text = page.read_text(encoding="utf-8")
    for name, block in blocks.items():
        before, start, rest = text.partition(f"<!-- {name} -->\n")
        _, end, after = rest.partition(f"<!-- /{name} -->\n")
        if not end:
            sys.exit(f"{page.name} has no block {name!r}; add the lines <!-- {name} --> and <!-- /{name} -->")
        text = f"{before}{start}\n{block}\n\n{end}{after}"
    return text


def render() -> dict[Path, str]:
    """Returns the contents that the pages and the charts must have."""
    small = [
        (f"{nodes:,} nodes: {name}", figure)
        for nodes in (10_000, 1000)
        for name, figure in kubernetes(nodes, PROCESSOR, DELAY, MEMORY)
    ]
    large = kubernetes(100_000, "writes/s", PROCESSOR, DELAY, "p99 of the delay of an event, ms", MEMORY)
    blocks = {
        "machine": machine(),
        "kubernetes": comparison(large),
        "small-kubernetes": comparison(small),
        "light": comparison([(name.removeprefix("light load: "), figure) for name, figure in others("light")]),
        "rates": comparison(rates(CASES)),
        "others": comparison(others("small-values")),
        "large-values": comparison(rates("put:64:4", "large-values") + others("large-values")),
        "sweep": sweep(),
        "silence": comparison([silence()]),
        "faults": faults(),
        "shards": shards(),
        "python-jobs": python_jobs(),
        "transactions": transactions(),
        "memory": memory(),
        "jobs": jobs(),
    }
    pages = {ROOT / "README.md": {"figures": headline()}, ROOT / "docs/performance.md": blocks}
    return {page: fill(page, blocks) for page, blocks in pages.items()} | {
        ROOT / "docs/charts/kubernetes.svg": chart(kubernetes(100_000, PROCESSOR, DELAY, MEMORY)),
        ROOT / "docs/charts/rates.svg": chart(rates("put:1:1 get:1:1 put:64:4 get:64:4 put:512:64 get:512:64")),
    }
