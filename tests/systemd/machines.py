"""Containers in which systemd boots, on a network of their own. They need CAP_SYS_ADMIN, but not --privileged."""

import contextlib
import ipaddress
import json
import os
import subprocess
import tempfile
import textwrap
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from launcher import DEADLINE_S, Failure, wait_for

ROOT = Path(__file__).resolve().parents[2]
IMAGE = "quorate-test-systemd"
PACKAGES = "systemd,systemd-sysv,dbus,procps,curl,iproute2,etcd-client,etcd-server"
# All machines have this directory in common.
SHARED = "/mnt/shared"

BOOT = """#!/bin/sh
# Makes the control groups of this container writable.
for path in $(awk '$2 ~ "^/sys/fs/cgroup" {print $2}' /proc/mounts); do mount -o remount,bind,rw "$path"; done
mount --make-rshared /
exec /lib/systemd/systemd
"""
# These would touch the kernel, which belongs to the host.
MASKED = """systemd-sysctl.service systemd-modules-load.service systemd-binfmt.service systemd-pstore.service
    proc-sys-fs-binfmt_misc.automount dev-hugepages.mount sys-kernel-config.mount sys-kernel-debug.mount
    sys-kernel-tracing.mount sys-fs-fuse-connections.mount getty-static.service console-getty.service fstrim.timer"""

Done = subprocess.CompletedProcess[str]


def attempt(*command: str | Path, stdin: str = "", timeout_s: float = DEADLINE_S) -> Done:
    try:
        return subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=timeout_s, check=False)
    except subprocess.TimeoutExpired as error:
        raise Failure(str(error)) from None


def output_of(done: Done) -> str:
    if done.returncode:
        raise Failure(f"{done.args[-3:]} ended with {done.returncode}:\n{done.stdout}{done.stderr}")
    return done.stdout.strip()


def docker(*arguments: str | Path) -> str:
    return output_of(attempt("docker", *arguments))


def expect(found: object, wanted: object, what: str) -> None:
    if found != wanted:
        raise Failure(f"{what}: expected {wanted!r}, found {found!r}")


def expect_words(text: str, *all_words: str) -> None:
    for words in all_words:
        if words not in text:
            raise Failure(f"expected {words!r} in:\n{text}")


def block(page: str, words: str) -> str:
    """Returns the only block of code in a page of the manual that contains these words."""
    found = [block for block in (ROOT / "docs" / page).read_text().split("```")[1::2] if words in block]
    expect(len(found), 1, f"blocks with {words!r} in {page}")
    return textwrap.dedent(found[0].partition("\n")[2])


def quoted(page: str, command: str) -> str:
    """Returns a command, which the text of a page must contain."""
    expect_words((ROOT / "docs" / page).read_text(), f"`{command}`")
    return command


def make_image() -> None:
    if attempt("docker", "image", "inspect", IMAGE).returncode == 0:
        return
    print(f"making the image {IMAGE}", flush=True)
    with tempfile.TemporaryDirectory() as directory:
        root = Path(directory) / "root"
        options = ["--variant=minbase", f"--include={PACKAGES}"]
        output_of(attempt("debootstrap", *options, "bookworm", root, timeout_s=3600))
        # The package stays in apt's cache, from which a test installs it. Without /proc, it cannot stop its service.
        (root / "etc/init.d/etcd").chmod(0o644)
        output_of(attempt("chroot", root, "dpkg", "--purge", "etcd-server"))
        (root / "boot-systemd").write_text(BOOT)
        (root / "boot-systemd").chmod(0o755)
        (root / "etc/machine-id").write_text("")
        for unit in MASKED.split():
            (root / "etc/systemd/system" / unit).symlink_to("/dev/null")
        output_of(attempt("tar", "-C", root, "-cf", f"{root}.tar", "."))
        docker("import", f"{root}.tar", IMAGE)


@dataclass
class Machine:
    container: str
    number: int
    address: str

    @property
    def host(self) -> str:
        return f"m{self.number}"

    def attempt(self, script: str, stdin: str = "") -> Done:
        """Runs a script as root, in /root."""
        return attempt("docker", "exec", "-i", "-w", "/root", self.container, "bash", "-ec", script, stdin=stdin)

    def run(self, script: str) -> str:
        return output_of(self.attempt(script))

    def succeeds(self, script: str) -> bool:
        return self.attempt(script).returncode == 0

    def fails(self, script: str) -> str:
        done = self.attempt(script)
        expect(done.returncode != 0, True, f"the failure of `{script}` on {self.host}")
        return done.stdout + done.stderr

    def wait(self, script: str) -> None:
        wait_for(f"`{script}` on {self.host}", lambda: self.succeeds(script))

    def copy(self, source: Path, name: str = "") -> None:
        docker("cp", source, f"{self.container}:/root/{name}")

    def write(self, path: str, text: str) -> None:
        output_of(self.attempt(f"install -D -m 644 /dev/stdin {path}", text))

    def edit(self, unit: str, text: str) -> None:
        """Does what `systemctl edit` does, which needs a terminal."""
        self.write(f"/etc/systemd/system/{unit}.service.d/override.conf", text)
        self.run("systemctl daemon-reload")

    def show(self, unit: str, name: str) -> str:
        return self.run(f"systemctl show --value --property {name} {unit}")

    def wait_for_status(self, unit: str, words: str) -> None:
        wait_for(f"the status {words!r} on {self.host}", lambda: self.show(unit, "StatusText").startswith(words))

    def wait_for_log(self, unit: str, priority: str, words: str) -> None:
        """Waits for a line with exactly this priority."""
        command = f"journalctl --all --output cat --unit {unit} --priority {priority}..{priority}"
        wait_for(f"{words!r} in `{command}` on {self.host}", lambda: words in self.run(command))

    def shut_down(self) -> None:
        docker("stop", "-t", "120", self.container)

    def cut_power(self) -> None:
        docker("kill", self.container)
        docker("wait", self.container)

    def boot(self) -> None:
        docker("start", self.container)
        states = ("running", "degraded")
        wait_for(
            f"the boot of {self.host}", lambda: self.attempt("systemctl is-system-running").stdout.strip() in states
        )


@dataclass
class Site:
    machines: list[Machine]
    binary: Path
    # The home directory on the administrator's own computer.
    home: Path

    def on_all(self, action: Callable[[Machine], object]) -> None:
        with ThreadPoolExecutor() as pool:
            list(pool.map(action, self.machines))

    def adapt(self, text: str) -> str:
        """Replaces the addresses of the manual."""
        for machine in self.machines:
            text = text.replace(f"10.0.0.{machine.number}", machine.address)
        return text

    def attempt(self, script: str) -> Done:
        """Runs a script on the administrator's own computer."""
        script = self.adapt(script).replace("/tmp/certificates", f"{self.home}/certificates")
        setup = f'cd; quorate() {{ "{self.binary}" "$@"; }}'
        return attempt("env", f"HOME={self.home}", "bash", "-ec", f"{setup}\n{script}")

    def run(self, script: str) -> str:
        return output_of(self.attempt(script))


@contextlib.contextmanager
def three_machines(binary: Path, home: Path) -> Iterator[Site]:
    network = f"quorate-systemd-{os.getpid()}"
    # Containers keep their addresses only if the subnet was chosen. This finds a free one.
    docker("network", "create", "--internal", network)
    subnet = ipaddress.ip_network(json.loads(docker("inspect", network))[0]["IPAM"]["Config"][0]["Subnet"])
    docker("network", "rm", network)
    docker("network", "create", "--internal", f"--subnet={subnet}", network)
    site = Site([Machine(f"{network}-{n}", n, str(subnet[10 + n])) for n in (1, 2, 3)], binary, home)

    def create(machine: Machine) -> None:
        options = f"""--name={machine.container} --hostname={machine.host} --network={network} --ip={machine.address}
            --tty --cgroupns=private --cap-add=SYS_ADMIN --cap-add=NET_ADMIN --tmpfs=/run --tmpfs=/run/lock
            --env=container=docker --stop-signal=SIGRTMIN+3 --volume={network}:{SHARED}"""
        docker("create", *options.split(), IMAGE, "/boot-systemd")
        machine.copy(binary, "quorate")
        for unit in [*ROOT.glob("contrib/*.service"), *ROOT.glob("contrib/*.timer")]:
            machine.copy(unit)
        machine.boot()

    try:
        site.on_all(create)
        yield site
    finally:
        attempt("docker", "rm", "--force", *(machine.container for machine in site.machines))
        docker("network", "rm", network)
        attempt("docker", "volume", "rm", network)


class Writer:
    """Writes keys in a thread, and remembers those that were acknowledged."""

    def __init__(self, put: Callable[[str], bool]) -> None:
        self.acknowledged: list[str] = []
        self.put = put
        self.is_done = threading.Event()
        self.thread = threading.Thread(target=self.write)

    def write(self) -> None:
        number = 0
        while not self.is_done.wait(0.05):
            number += 1
            if self.put(f"load/{number}"):
                self.acknowledged.append(f"load/{number}")

    def wait_for_progress(self) -> None:
        count = len(self.acknowledged)
        wait_for("acknowledged writes", lambda: len(self.acknowledged) >= count + 5)


@contextlib.contextmanager
def losing_no_write(put: Callable[[str], bool], list_keys: Callable[[], str]) -> Iterator[Writer]:
    writer = Writer(put)
    writer.thread.start()
    try:
        writer.wait_for_progress()
        yield writer
        writer.wait_for_progress()
    finally:
        writer.is_done.set()
        writer.thread.join()
    expect(set(writer.acknowledged) - set(list_keys().split()), set(), "lost writes")
    print(f"  all {len(writer.acknowledged)} acknowledged writes are there", flush=True)


def reboot_under_load(site: Site, writer: Writer, unit: str) -> None:
    """Reboots each machine in turn, and then all at once: after a shutdown, and after a kill of all processes."""
    for stop in (Machine.shut_down, Machine.cut_power):
        for machine in site.machines:
            stop(machine)
            writer.wait_for_progress()
            machine.boot()
            machine.wait_for_status(unit, "serving")
        site.on_all(stop)
        site.on_all(Machine.boot)
        site.on_all(lambda machine: machine.wait_for_status(unit, "serving"))
        writer.wait_for_progress()
