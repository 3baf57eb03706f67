"""The memory of a backup to a bucket, for two sizes.

It fills one node with random values of 100 kB, first to 100 MB and then to 1,000 MB. At each size, it runs
`quorate backup s3://...` three times, and prints the peak resident memory of that command, which includes reading the
backup back.
"""

import base64
import os
import statistics
import subprocess

from launcher import Command
from rig import Rig, url

VALUES_PER_MB = 10
RUNS = 3


def fill(rig: Rig, numbers: range) -> None:
    command: Command = [rig.binary, "batch", "--no-atomic", "--timeout", "5m"]
    with subprocess.Popen(command, env=rig.environment, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL) as batch:
        assert batch.stdin
        for number in numbers:
            batch.stdin.write(b"put key/%d %s\n" % (number, base64.b64encode(os.urandom(75_000))))
    assert batch.returncode == 0


def measure(rig: Rig) -> None:
    sizes = [2, 20] if rig.is_short else [100, 1000]
    rig.start_node()
    medians = []
    for filled, size in zip([0, *sizes], sizes, strict=False):
        fill(rig, range(filled * VALUES_PER_MB, size * VALUES_PER_MB))
        peaks = [rig.run("backup", url("size/"), "--keep", "1").peak_mib for _ in range(RUNS)]
        medians.append(statistics.median(peaks))
        print(f"{size} MB: {', '.join(f'{peak:.1f}' for peak in peaks)} MiB", flush=True)
    print(f"ratio of the medians: {medians[-1] / medians[0]:.2f}")
