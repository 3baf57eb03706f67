"""Runs a job on a table without quoted line breaks, as a careful user would by hand: `peer.py JOB TABLE`.

Two processes map and combine chunks of 4 MiB, and the first one reduces. All groups must fit into memory.
"""

import collections
import csv
import json
import multiprocessing
import os
import runpy
import sys
from collections.abc import Iterator
from typing import Any

CHUNK_BYTES = 4 << 20

Chunk = tuple[list[str], int, int]
Groups = dict[Any, list[Any]]


def chunks() -> Iterator[Chunk]:
    with open(table, "rb") as file:
        names = next(csv.reader([file.readline().decode()]))
        while (start := file.tell()) < os.path.getsize(table):
            file.seek(CHUNK_BYTES, os.SEEK_CUR)
            file.readline()
            yield names, start, file.tell()


def map_chunk(chunk: Chunk) -> Groups:
    names, start, end = chunk
    with open(table, "rb") as file:
        file.seek(start)
        lines = file.read(end - start).decode().splitlines()
    groups: Groups = collections.defaultdict(list)
    mapper = job["map"]
    for cells in csv.reader(lines):
        for key, value in mapper(table, dict(zip(names, cells))):  # noqa: B905
            groups[key].append(value)
    if "combine" not in job:
        return groups
    return {key: [value for _, value in job["combine"](key, values)] for key, values in groups.items()}


def main() -> None:
    groups: Groups = collections.defaultdict(list)
    with multiprocessing.get_context("fork").Pool(2) as pool:
        for part in pool.imap(map_chunk, chunks()):
            for key, values in part.items():
                groups[key] += values
    encode = json.JSONEncoder(separators=(",", ":")).encode
    for group in sorted(groups):
        for key, value in job["reduce"](group, groups[group]):
            sys.stdout.write(f"{key if isinstance(key, str) else encode(key)}\t{encode(value)}\n")


job = runpy.run_path(sys.argv[1])
table = sys.argv[2]
main()
