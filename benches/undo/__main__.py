"""Deletes many keys and undoes that at once, beside another writer: python3 benches/undo BINARY [KEYS [MEMORY_MIB]]

It starts one node with the default settings and `node.max_memory_bytes`, by default 3,072 MiB, and writes 2,000,000
keys with values of 60 bytes. It then runs `quorate del --prefix` and the undo command that this prints. Meanwhile,
another client overwrites 1,000 values of 100 bytes twice a second. It fails unless all keys are back, the undo has
warned of nothing, and the peak resident memory of the node has stayed below its limit.
"""

import os
import re
import shlex
import subprocess
import sys
import threading
import time
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tests/common"))

from launcher import temporary_launcher

VALUE = "v" * 60
OTHER_KEYS = 1000


class Program:
    def __init__(self, binary: str, address: str) -> None:
        self.command = [binary, "--timeout", "10m"]
        self.environment = {"PATH": os.environ["PATH"], "QUORATE_ENDPOINTS": address}

    def run(self, *words: str, lines: Iterable[str] = ()) -> subprocess.CompletedProcess[str]:
        command = [*self.command, *words]
        done = subprocess.run(
            command, env=self.environment, input="".join(lines), capture_output=True, text=True, check=False
        )
        if done.returncode != 0:
            raise RuntimeError(f"{shlex.join(words)}: {done.stderr}")
        return done

    def write_until(self, stop: threading.Event) -> int:
        """Returns the number of puts."""
        puts = 0
        while not stop.wait(0.5):
            self.run("batch", "-", lines=(f"put other/{number} {puts:0100}\n" for number in range(OTHER_KEYS)))
            puts += OTHER_KEYS
        return puts


def peak_mib(pid: int) -> float:
    found = re.search(r"VmHWM:\s*(\d+) kB", Path(f"/proc/{pid}/status").read_text())
    assert found
    return int(found[1]) / 1024


def main() -> None:
    binary = str(Path(sys.argv[1]).resolve())
    keys = int(sys.argv[2]) if len(sys.argv) > 2 else 2_000_000
    limit_mib = int(sys.argv[3]) if len(sys.argv) > 3 else 3072
    with temporary_launcher() as launcher, ThreadPoolExecutor(1) as pool:
        address = f"127.0.0.1:{launcher.port()}"
        config = launcher.directory / "cluster.toml"
        config.write_text(
            f'[cluster]\nnodes = [{{ id = 1, address = "{address}" }}]\n[node]\nmax_memory_bytes = {limit_mib << 20}\n'
        )
        node = launcher.start("node", [binary, "node", "--config", config, "--id", "1"])
        quorate = Program(binary, address)
        quorate.run("batch", "--no-atomic", "-", lines=(f"put app/users/{n:07} {VALUE}\n" for n in range(keys)))
        print(f"{keys:,} keys are written; peak memory {peak_mib(node.pid):.0f} MiB", flush=True)

        stop = threading.Event()
        writer = pool.submit(quorate.write_until, stop)
        try:
            advice = quorate.run("del", "--prefix", "app/").stderr
            print(advice, end="", flush=True)
            began = time.monotonic()
            undo = quorate.run(*shlex.split(advice.splitlines()[-1])[1:], "--yes")
            seconds = time.monotonic() - began
        finally:
            stop.set()
        print(f"undo: {undo.stdout.splitlines()[-1]} in {seconds:.0f} s, beside {writer.result():,} other puts")
        back = int(quorate.run("range", "--prefix", "app/", "--count").stdout)
        history = [line for line in quorate.run("status").stdout.splitlines() if "history" in line]
        peak = peak_mib(node.pid)
        print(*history, f"{back:,} keys are back; peak memory {peak:.0f} of {limit_mib} MiB", sep="\n")
        if back != keys or peak > limit_mib or "warning" in undo.stderr:
            sys.exit(f"failed\n{undo.stderr}")


if __name__ == "__main__":
    main()
