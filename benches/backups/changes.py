"""The memory of the follower and of a restore for ten times the changes, and the time of a restore.

One node has 100,000 keys with values of 256 bytes, which `quorate bench put` overwrites while a follower writes to a
bucket. Each archive is restored to a new node at five times that are the slowest to restore, each just before a drawn
base or at the end, in turn with a plain backup of the same keys. The time is that of `quorate restore`, and the memory
is the highest resident memory of that command.
"""

import random
import statistics
from datetime import datetime, timedelta

from rig import Rig, bounds, peak_mib, url

CHANGES = 200_000
KEYS = 100_000


def write(rig: Rig, changes: int, keys: int) -> int:
    """Makes at least this many puts, and returns their number."""
    made = 0
    while made < changes:
        made += rig.json("bench", "put", "--seconds=1", "--warmup=0", f"--keys={keys}")["operations"]
    return made


def measure(rig: Rig) -> None:
    changes, keys, restores = (1000, 1000, 1) if rig.is_short else (CHANGES, KEYS, 5)
    draw = random.Random(1)
    rig.start_node()
    # A workload with reads writes all keys first.
    rig.run("bench", "get", "--seconds=1", "--warmup=0", f"--keys={keys}")
    backup = rig.json("backup", url("plain/"))["file"]
    for size in ("few", "many"):
        place = url(f"{size}/")
        follower = rig.follow(place)
        made = write(rig, changes, keys)
        changes = 10 * made
        follower_mib = peak_mib(follower.process)
        rig.stop(follower)
        line = rig.line(place)
        plain, timed = [], []
        ends = [datetime.fromisoformat(base["time"]) - timedelta(milliseconds=1) for base in line["bases"][1:]]
        for end in draw.choices([*ends, bounds(line["periods"][-1])[1]], k=restores):
            at = end.isoformat(timespec="milliseconds")
            with rig.new_node():
                plain.append(rig.run("restore", backup))
            with rig.new_node():
                timed.append(rig.run("restore", place, "--at", at))
        plain_s = statistics.median(run.seconds for run in plain)
        print(f"{made} changes, {rig.count(follower, 'base')} bases, {len(line['gaps'])} gaps")
        print(f"  follower: {follower_mib:.0f} MiB")
        print(f"  restore of the backup: {plain_s:.2f} s, {max(run.peak_mib for run in plain):.0f} MiB")
        for run in timed:
            print(
                f"  restore of a time: {run.seconds:.2f} s ({run.seconds / plain_s:.2f} times), {run.peak_mib:.0f} MiB",
                flush=True,
            )
