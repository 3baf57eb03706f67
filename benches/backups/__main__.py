"""Measures the memory of a backup to a bucket, for two sizes: python3 benches/backups BINARY [MB MB]

It fills one node with random values of 100 kB, first to 100 MB and then to 1,000 MB. At each size, it runs
`quorate backup s3://...` three times, and prints the peak resident memory of that command, which includes reading the
backup back. Needs SeaweedFS's `weed`, and a program with the feature `object-store`.
"""

import base64
import os
import statistics
import subprocess
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tests/common"))

from launcher import temporary_launcher
from s3 import BUCKET, SeaweedFS

VALUES_PER_MB = 10
RUNS = 3


def peak_mib(command: list[str], environment: dict[str, str]) -> float:
    """GNU time starts the command, because a child of this process would inherit its peak."""
    timed = ["/usr/bin/time", "--format=%M", *command]
    done = subprocess.run(timed, env=environment, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        sys.exit(done.stderr)
    return int(done.stderr.split()[-1]) / 1024


def fill(command: list[str], environment: dict[str, str], numbers: range) -> None:
    with subprocess.Popen(command, env=environment, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL) as batch:
        assert batch.stdin
        for number in numbers:
            batch.stdin.write(b"put key/%d %s\n" % (number, base64.b64encode(os.urandom(75_000))))
    assert batch.returncode == 0


def main() -> None:
    binary = str(Path(sys.argv[1]).resolve())
    sizes = [int(size) for size in sys.argv[2:]] or [100, 1000]
    with temporary_launcher() as launcher:
        s3 = SeaweedFS(launcher)
        address = f"127.0.0.1:{launcher.port()}"
        config = launcher.directory / "cluster.toml"
        config.write_text(f'[cluster]\nnodes = [{{ id = 1, address = "{address}" }}]\n')
        launcher.start("node", [binary, "node", "--config", config, "--id", "1"])
        environment = {"PATH": os.environ["PATH"]} | s3.variables() | {"QUORATE_ENDPOINTS": address}
        medians = []
        for filled, size in zip([0, *sizes], sizes, strict=False):
            numbers = range(filled * VALUES_PER_MB, size * VALUES_PER_MB)
            fill([binary, "batch", "--no-atomic", "--timeout", "5m"], environment, numbers)
            backup = [binary, "backup", f"s3://{BUCKET}/db/", "--keep", "1", "--timeout", "5m"]
            peaks = [peak_mib(backup, environment) for _ in range(RUNS)]
            medians.append(statistics.median(peaks))
            print(f"{size} MB: {', '.join(f'{peak:.1f}' for peak in peaks)} MiB", flush=True)
        print(f"ratio of the medians: {medians[-1] / medians[0]:.2f}")


if __name__ == "__main__":
    main()
