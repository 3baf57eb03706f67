"""Makes a release take over three members of a real etcd, and records their data and the flags of `quorate etcd`."""

import json
import re
import shutil
import subprocess
from pathlib import Path

from cluster import SMALL_FILES, Failure, Program
from etcd import encode, everything, prefix, put, revision
from logins import APP, PORT, ROOT, add_accounts, as_login, ask, change_accounts, read_accounts, write_keys
from recording import NODE_PORTS, Recording, record

# Flags that a member of etcd often has, whether Quorate needs them or not.
COMMON_FLAGS = {
    "initial-cluster-token": "recorded",
    "initial-cluster-state": "new",
    "bcrypt-cost": "4",
    "heartbeat-interval": "50",
    "election-timeout": "500",
    "snapshot-count": "10000",
    "quota-backend-bytes": "1073741824",
    "max-txn-ops": "256",
    "auto-compaction-mode": "revision",
    "auto-compaction-retention": "1000",
    "log-level": "info",
}
PAGE_BYTES = 4096


def peer_url(r: Recording, member: int) -> str:
    return f"http://{r.host}:{NODE_PORTS + member}"


def start(r: Recording, program: str) -> None:
    """Starts one member with flags, one with variables and one with a file."""
    for member in r.cluster.nodes:
        client, peer = f"http://{r.host}:{PORT + member - 1}", peer_url(r, member)
        settings = COMMON_FLAGS | {
            "name": f"m{member}",
            "data-dir": f"data/m{member}",
            "listen-client-urls": client,
            "advertise-client-urls": client,
            "listen-peer-urls": peer,
            "initial-advertise-peer-urls": peer,
            "initial-cluster": ",".join(f"m{other}={peer_url(r, other)}" for other in r.cluster.nodes),
        }
        flags = " ".join(f"--{name}={value}" for name, value in settings.items())
        variables = " ".join(f"ETCD_{name.upper().replace('-', '_')}={value}" for name, value in settings.items())
        # The retention is a string in etcd's file.
        rows = " ".join(
            f"'{name}: {json.dumps(value) if 'retention' in name else value}'" for name, value in settings.items()
        )
        run = "exec env QUORATE_ETCD_SETTINGS=data/settings.toml"
        lines = [
            f"{run} {program} {flags}",
            f"{run} {variables} {program}",
            f"printf '%s\\n' {rows} > etcd.yml && {run} {program} --config-file etcd.yml",
        ]
        r.start_member(member, lines[member - 1])


def trim_logs(data: Path) -> None:
    """Removes the space that etcd has allocated for later entries, which is 128 MB for each member."""
    for spare in data.glob("*/member/wal/*.tmp"):
        spare.unlink()
    for segment in data.glob("*/member/wal/*.wal"):
        segment.write_bytes(segment.read_bytes().rstrip(b"\0") + bytes(PAGE_BYTES))


def record_flags(r: Recording) -> None:
    """Records which flags are known, and which of them need a value. With `--version`, no member starts."""

    def accepts(words: str) -> bool:
        command = [str(r.program.binary), "etcd", "--version", *words.split()]
        return subprocess.run(command, capture_output=True, env={}, check=False).returncode == 0

    words = set(re.findall(r"[a-z][a-z0-9-]*", (r.program.source / "src/cli/etcd/flags.rs").read_text()))
    names = sorted(f"--{start}{word}" for word in words - {"h", "help", "version"} for start in ("", "experimental-"))
    known = [name for name in names if accepts(f"{name}=true")]
    if len(known) < 100:
        raise Failure(f"found only these flags of `quorate etcd`: {known}")
    # If a switch took the next flag for its value, the value of that flag would be an error.
    uses = [f"{name} --name value" if accepts(name) else f"{name} value" for name in known]
    r.shell(f"quorate etcd --version {' '.join(uses)}", "nothing")
    r.shell("ln -s quorate bin/etcd && etcd --version | grep -o '^etcd Version: 3'")


def record_takeover(program: Program, directory: Path) -> None:
    if not (etcd := shutil.which("etcd")):
        raise Failure("the takeover needs the program etcd; install it, for example from the package etcd-server")
    with record(program, directory / "takeover", 13, groups=[1, 1, 1]) as r:
        data = r.cluster.directory / "data"
        data.mkdir()
        (data / "settings.toml").write_text(SMALL_FILES)
        start(r, etcd)
        r.post(PORT, "kv/range", everything(), wait=True)
        write_keys(r)
        add_accounts(r)
        r.kill()
        trim_logs(data)

        start(r, "quorate etcd")
        for port in range(PORT, PORT + 3):
            r.post(port, "kv/range", everything(), wait=True, login=ROOT)
        r.shell(as_login(ROOT, "status"), wait=True)
        first = revision(r.post(PORT, "kv/put", put("app/taken-over", "value"), login=ROOT))
        change_accounts(r)
        r.post(PORT, "cluster/member/add", {"peerURLs": [peer_url(r, 4)], "isLearner": True}, login=ROOT)
        r.post(PORT, "kv/put", put("app/member/add", "after"), login=ROOT)
        r.kill()

        r.begin_with(r.cluster.directory, "data")
        record_flags(r)
        start(r, "quorate etcd")
        for port in range(PORT, PORT + 3):
            r.post(port, "kv/range", everything(), "values", wait=True, without="header", login=ROOT)
        # The confirmation, and the five puts since the takeover.
        watch = {"create_request": prefix("app/", start_revision=first)}
        r.stream(PORT, "watch", watch, 6, "values", without="header", login=APP)
        # Clients refuse a cluster whose ID has changed.
        r.post(PORT, "kv/range", {"key": encode("secret")}, "values", without="header.revision", login=ROOT)
        ask(r, "cluster/member/list", {})
        read_accounts(r)
        # The files of etcd are no longer needed.
        r.kill()
        r.shell("rm -r data/m*/member")
        start(r, "quorate etcd")
        r.post(PORT + 2, "kv/range", everything(), "nothing", wait=True, login=ROOT)
        r.post(PORT + 2, "kv/range", everything(), code=400)
        r.shell(as_login(ROOT, "range"), wait=True)
