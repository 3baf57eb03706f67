"""The memory and the requests for an archive of one day and one of ten days.

The times of an archive are those of its cluster. So one node runs with a date that advances by a day in three seconds,
and gets 500 puts a second to 1,000 keys. The follower writes a file each 50 ms, which is every 24 minutes of that date.
It is restarted each day, because it merges files at its start, and otherwise only after a real minute. It takes its
daily base only after a real day, so a restore reads all files since the first day: the worst case.
"""

import subprocess
from collections import Counter
from datetime import timedelta
from pathlib import Path

from launcher import Failure
from rig import Rig, bounds, peak_mib, url
from s3 import Proxy, Reply, Request
from steady import Steady

DAY_S = 3
PLACE = url("age/")


def start_fast_node(rig: Rig) -> None:
    library = rig.launcher.directory / "fast_clock.so"
    subprocess.run(["cc", "-shared", "-fPIC", "-o", library, Path(__file__).with_name("fast_clock.c")], check=True)
    rig.start_node(["env", f"LD_PRELOAD={library}", f"CLOCK_SPEED={86_400 // DAY_S}"])


def follow_a_day(rig: Rig, is_first: bool) -> float:
    """Returns the memory of the follower."""
    follower = rig.follow(PLACE, "--interval=50ms", until="base" if is_first else "following")
    steady = Steady(rig, "node", {1: rig.environment["QUORATE_ENDPOINTS"]}, 1000)
    steady.run(500, DAY_S)
    steady.finish()
    peak = peak_mib(follower.process)
    rig.stop(follower)
    return peak


def measure(rig: Rig) -> None:
    requests: Counter[str] = Counter()

    def count(request: Request) -> Reply:
        requests[request.method] += 1
        return request.forward()

    start_fast_node(rig)
    with Proxy(rig.s3) as proxy:
        proxy.handler = count
        rig.environment |= rig.s3.variables(proxy.server_port)
        followed = 0
        for days in (1, 3 if rig.is_short else 10):
            follower_mib = max(follow_a_day(rig, is_first=day == 0) for day in range(followed, days))
            followed = days
            requests.clear()
            periods = rig.line(PLACE)["periods"]
            listing = requests.total()
            span = (bounds(periods[-1])[1] - bounds(periods[0])[0]) / timedelta(days=1)
            if span < days / 2:
                raise Failure("the date of the node does not run fast; use a dynamically linked program")
            with rig.new_node():
                requests.clear()
                restore = rig.run("restore", PLACE, "--latest")
            print(f"{span:.1f} days, {len(rig.s3.keys('age/'))} files")
            print(f"  follower: {follower_mib:.0f} MiB")
            print(f"  --list: {listing} requests")
            print(
                f"  restore: {requests.total()} requests, {restore.peak_mib:.0f} MiB, {restore.seconds:.2f} s",
                flush=True,
            )
