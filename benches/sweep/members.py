"""Three members of etcd, or of Quorate with the same flags."""

import base64
import contextlib
import json
import os
import ssl
import subprocess
import sys
import time
import urllib.request
from dataclasses import dataclass
from pathlib import Path
from typing import Any

PACKAGE = Path(__file__).resolve().parents[1] / "peers"
PEERS = str(PACKAGE / "target/release/peers")
USER = "sweep"


@dataclass(frozen=True)
class Setup:
    is_secure: bool = False
    # Only Quorate is limited; etcd has no such setting.
    memory_mib: int = 0
    round_trip_ms: int = 0


def b64(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


class Members:
    """The processes end with `stack`."""

    def __init__(self, program: list[str], setup: Setup, directory: Path, stack: contextlib.ExitStack) -> None:
        self.directory = directory
        self.stack = stack
        self.authority = str(directory / "ca.crt")
        ports = subprocess.check_output([PEERS, "ports", "9"], text=True).split()
        addresses = [f"127.0.0.1:{port}" for port in ports]
        self.clients = addresses[:3]
        listening = addresses[3:6]
        advertised = addresses[6:] if setup.round_trip_ms else listening
        self.scheme = "https" if setup.is_secure else "http"
        shared = self.make_certificates() if setup.is_secure else []
        shared.append("--initial-cluster=" + ",".join(f"m{n}=http://{it}" for n, it in enumerate(advertised)))
        context = ssl.create_default_context(cafile=self.authority) if setup.is_secure else None
        handlers = urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context)
        self.opener = urllib.request.build_opener(*handlers)
        limit = f"[node]\nmax_memory_bytes = {setup.memory_mib << 20}\n"
        (directory / "settings.toml").write_text(limit if setup.memory_mib else "")
        self.processes = []
        for number in range(3):
            if setup.round_trip_ms:
                self.start(PEERS, "delay", advertised[number], listening[number], str(setup.round_trip_ms // 2))
            flags = [
                f"--name=m{number}",
                f"--listen-client-urls={self.scheme}://{self.clients[number]}",
                f"--advertise-client-urls={self.scheme}://{self.clients[number]}",
                f"--listen-peer-urls=http://{listening[number]}",
                f"--initial-advertise-peer-urls=http://{advertised[number]}",
                "--election-timeout=1000",
                "--log-level=error",
            ]
            self.processes.append(self.start(*program, *shared, *flags))

    def start(self, *command: str) -> subprocess.Popen[bytes]:
        environment = os.environ | {"QUORATE_ETCD_SETTINGS": str(self.directory / "settings.toml")}
        with (self.directory / "log").open("a") as log:
            process = subprocess.Popen(command, cwd=self.directory, env=environment, stderr=log)
        self.stack.enter_context(process)
        self.stack.callback(process.kill)
        return process

    def make_certificates(self) -> list[str]:
        """Returns the flags that use them."""
        extensions = {
            "ca": "-addext keyUsage=keyCertSign",
            "member": "-CA ca.crt -CAkey ca.key -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE",
        }
        for name, more in extensions.items():
            key = f"-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout {name}.key"
            command = f"openssl req -x509 {key} -out {name}.crt -subj /CN={name} {more}"
            subprocess.run(command.split(), cwd=self.directory, check=True, capture_output=True)
        return ["--cert-file=member.crt", "--key-file=member.key"]

    def call(self, member: int, path: str, request: object, timeout: float = 10) -> Any:
        url = f"{self.scheme}://{self.clients[member]}/v3/{path}"
        with self.opener.open(url, json.dumps(request).encode(), timeout) as response:
            return json.load(response)

    def put(self, member: int, timeout: float) -> None:
        self.call(member, "kv/put", {"key": b64("key")}, timeout)

    def leader(self) -> int:
        """Waits until all members take puts and agree on the leader, and returns its number."""
        deadline = time.monotonic() + 60
        while time.monotonic() < deadline:
            with contextlib.suppress(OSError):
                for member in range(3):
                    self.put(member, 0.5)
                statuses = [self.call(member, "maintenance/status", {}) for member in range(3)]
                for member, status in enumerate(statuses):
                    if all(it.get("leader") == status["header"]["member_id"] for it in statuses):
                        return member
            time.sleep(0.05)
        sys.exit(f"the members have no leader after a minute:\n{(self.directory / 'log').read_text()}")

    def add_user(self, member: int) -> str:
        """Enables authentication, and returns the token of a user that may use only the keys of the sweep."""
        for name in ("root", USER):
            self.call(member, "auth/user/add", {"name": name, "password": name})
            self.call(member, "auth/role/add", {"name": name})
            self.call(member, "auth/user/grant", {"user": name, "role": name})
        permission = {"permType": "READWRITE", "key": b64("sweep/"), "range_end": b64("sweep0")}
        self.call(member, "auth/role/grant", {"name": USER, "perm": permission})
        self.call(member, "auth/enable", {})
        return str(self.call(member, "auth/authenticate", {"name": USER, "password": USER})["token"])
