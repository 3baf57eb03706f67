"""Samples the memory of a command and of all its descendants. Needs Linux."""

import contextlib
import os
import subprocess
import time
from pathlib import Path

INTERVAL_S = 0.02


def resident_bytes(pid: int) -> int:
    """Counts shared pages once for each process, and so errs upwards."""
    total = 0
    # A process or a thread may end at any time.
    with contextlib.suppress(OSError):
        total += int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")
        for thread in Path(f"/proc/{pid}/task").iterdir():
            with contextlib.suppress(OSError):
                total += sum(resident_bytes(int(child)) for child in (thread / "children").read_text().split())
    return total


def peak_mib(command: list[str]) -> float:
    if not Path("/proc/thread-self/children").exists():
        raise SystemExit("this kernel does not list the children of a process; measure the memory on another one")
    peak = 0
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as process:
        while process.poll() is None:
            peak = max(peak, resident_bytes(process.pid))
            time.sleep(INTERVAL_S)
    if process.returncode:
        raise subprocess.CalledProcessError(process.returncode, command)
    return peak / (1 << 20)
