"""Builds the images without a registry, and runs containers on a network of their own."""

import contextlib
import ipaddress
import json
import os
import shutil
import subprocess
import tarfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from launcher import Failure, wait_for
from support import Context, execute

ROOT = Path(__file__).resolve().parents[2]
BASE = "quorate-test-base"
PROGRAM = "quorate-test-program"
IMAGE = "quorate-test"


def docker(*arguments: str | Path, stdin: str = "", code: int = 0) -> str:
    return execute(["docker", *arguments], stdin, code).strip()


def attempt(*arguments: str | Path, stdin: str = "") -> subprocess.CompletedProcess[str]:
    """Runs a command of docker that may fail."""
    return subprocess.run(["docker", *arguments], input=stdin, capture_output=True, text=True, timeout=900, check=False)


def manual_block(words: str, page: str = "docs/deployment.md") -> str:
    """Returns the only block of code that contains these words."""
    [block] = [block for block in (ROOT / page).read_text().split("```")[1::2] if words in block]
    return block.partition("\n")[2]


def inspect(name: str) -> Any:
    return json.loads(docker("inspect", name))[0]


def build(context: Context, *arguments: str | Path, stdin: str = "") -> None:
    buildx = context.conda("buildx", "docker-buildx=0.17") / "docker-buildx"
    execute([buildx, "build", "--network=host", *arguments], stdin)


def build_image(context: Context, tag: str = IMAGE, *options: str, binary: Path | None = None) -> None:
    """Builds contrib/Containerfile with a program, by default the one under test."""
    files = context.directory / "data/image"
    files.mkdir(parents=True, exist_ok=True)
    if attempt("image", "inspect", BASE).returncode:
        execute(["debootstrap", "--variant=minbase", "bookworm", files / "base"])
        with tarfile.open(files / "base.tar", "w") as archive:
            archive.add(files / "base", ".")
        docker("import", files / "base.tar", BASE)
    (files / "program/licenses").mkdir(parents=True, exist_ok=True)
    (files / "program/bin").mkdir(exist_ok=True)
    shutil.copy(ROOT / "LICENSE-MIT", files / "program/licenses")
    shutil.copy2(binary or context.binary, files / "program/bin/quorate")
    build(context, "-t", PROGRAM, "-f", "-", files / "program", stdin="FROM scratch\nCOPY . /")
    images = [f"--build-arg=BASE_IMAGE={BASE}", f"--build-arg=PROGRAM_IMAGE={PROGRAM}"]
    build(context, "-t", tag, "-f", ROOT / "contrib/Containerfile", *images, *options, ROOT)
    expect_manual(tag)


def expect_manual(image: str) -> None:
    """Checks that any user of the image can read the pages that messages cite."""
    pages = [f"/usr/share/doc/quorate/{page.relative_to(ROOT)}" for page in ROOT.glob("docs/**/*.md")]
    docker("run", "--rm", "--user=54321", "--entrypoint=wc", image, *pages)


class Network:
    """A network without a route to other ones. Its name begins the names of its containers and volumes."""

    def __init__(self, context: Context) -> None:
        self.context = context
        self.name = f"quorate-test-{os.getpid()}"
        # Containers can choose their addresses only if the subnet was chosen, too. This finds a free one.
        docker("network", "create", "--internal", self.name)
        self.subnet = ipaddress.ip_network(inspect(self.name)["IPAM"]["Config"][0]["Subnet"])
        docker("network", "rm", self.name)
        docker("network", "create", "--internal", f"--subnet={self.subnet}", self.name)

    def id(self, name: str) -> str:
        return f"{self.name}-{name}"

    def volume(self, name: str) -> str:
        return docker("volume", "create", f"--label={self.name}", self.id(name))

    def run(self, name: str, *arguments: str | Path) -> None:
        docker("run", "-d", f"--name={self.id(name)}", f"--label={self.name}", f"--network={self.name}", *arguments)

    def remove(self, name: str) -> None:
        """Removes a container, and keeps its log."""
        output = attempt("logs", self.id(name))
        with (self.context.directory / f"{name}.log").open("a") as log:
            log.write(output.stdout + output.stderr)
        docker("rm", "--force", "--volumes", self.id(name))

    def wait_for_status(self, name: str, words: str, code: int = 0) -> None:
        """Waits until `quorate status` in a container prints these words, and ends with this code."""
        seen = ""

        def shows() -> bool:
            nonlocal seen
            done = attempt("exec", self.id(name), "quorate", "status")
            seen = done.stdout + done.stderr
            return done.returncode == code and words in seen

        try:
            wait_for(repr(words), shows)
        except Failure as failure:
            raise Failure(f"{failure}:\n{seen}") from None


@contextlib.contextmanager
def own_network(context: Context) -> Iterator[Network]:
    network = Network(context)
    try:
        yield network
    finally:
        own = f"--filter=label={network.name}"
        for name in docker("ps", "--all", "--format={{.Names}}", own).split():
            network.remove(name.removeprefix(network.id("")))
        for volume in docker("volume", "ls", "--quiet", own).split():
            docker("volume", "rm", volume)
        docker("network", "rm", network.name)
