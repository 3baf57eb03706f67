"""Three members of etcd, or of Quorate with the same flags."""

import base64
import contextlib
import json
import ssl
import subprocess
import time
import urllib.request
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from launcher import EtcdMembers, Failure, Launcher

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


class Members(EtcdMembers):
    def __init__(self, launcher: Launcher, program: list[str], setup: Setup) -> None:
        def delay(target: int) -> int:
            port = launcher.port()
            one_way_ms = setup.round_trip_ms // 2
            launcher.start("delay", [PEERS, "delay", f"127.0.0.1:{port}", f"127.0.0.1:{target}", str(one_way_ms)])
            return port

        self.directory = launcher.directory
        self.authority = str(self.directory / "ca.crt")
        tls = self.make_certificates() if setup.is_secure else []
        context = ssl.create_default_context(cafile=self.authority) if setup.is_secure else None
        handlers = urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context)
        self.opener = urllib.request.build_opener(*handlers)
        super().__init__(
            launcher,
            [*program, *tls, "--election-timeout=1000", "--log-level=error"],
            memory_mib=setup.memory_mib,
            scheme="https" if setup.is_secure else "http",
            proxy=delay if setup.round_trip_ms else None,
        )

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
        url = f"{self.urls[member]}/v3/{path}"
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
        raise Failure("the members have no leader after a minute")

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
