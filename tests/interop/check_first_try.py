"""What a new user does first: `docker build`, `docker run` and `docker compose up`."""

import contextlib
import os
import re
from collections.abc import Callable, Iterator

from check_containers import NODES, REDUNDANT
from containers import (
    BASE,
    IMAGE,
    PROGRAM,
    ROOT,
    attempt,
    build,
    build_image,
    docker,
    inspect,
    manual_block,
    own_network,
)
from launcher import OPENER, Command, wait_for, wait_for_url
from support import Context, execute, expect, expect_words

# Stands for the image of Rust. Its cargo copies the program under test.
COMPILER = f"""FROM {BASE}
COPY --from={PROGRAM} /bin/quorate /compiled
RUN echo 'install -D /compiled target/release/quorate' >/bin/cargo && chmod +x /bin/cargo
"""


def check_build_context(context: Context) -> None:
    """Checks that .dockerignore leaves what a compilation reads."""
    copy = context.directory / "data/context"
    build(context, f"--output={copy}", "-f", "-", ROOT, stdin="FROM scratch\nCOPY . /")
    execute(["cargo", "tree", "--locked"], cwd=copy)
    for source in [*copy.glob("src/**/*.rs"), *copy.glob("crates/*/src/**/*.rs")]:
        for name in re.findall(r'include_(?:str|bytes)!\("(.*?)"', source.read_text()):
            expect((source.parent / name).exists(), True, f"whether {source} finds {name}")


def build_without_buildx(tag: str) -> None:
    classic = ["env", "DOCKER_BUILDKIT=0", "docker", "build", "--network=host"]
    execute([*classic, "-t", "quorate-test-compiler", "-"], COMPILER)
    images = [f"--build-arg=BASE_IMAGE={BASE}", "--build-arg=RUST_IMAGE=quorate-test-compiler"]
    execute([*classic, "-t", tag, "-f", "contrib/Containerfile", *images, "."], cwd=ROOT)


def run_image(context: Context) -> str:
    build_image(context)
    check_build_context(context)
    image = "quorate-test-classic"
    build_without_buildx(image)
    line = re.sub(r"quorate:[\d.]+", image, manual_block("development.toml").splitlines()[-1])
    command = line.partition(image)[2]
    expect_words(docker("run", "--rm", image, code=2), command)
    mount = f"--volume={context.directory}/data:/var/lib/quorate"
    expect_words(docker("run", "--rm", mount, image, *command.split(), code=2), "chown -R 999")
    with own_network(context) as network:
        network.run("up", image, "up")
        wait_for("a warning", lambda: command in attempt("logs", network.id("up")).stderr)
    container = docker("run", "--detach", *line.split()[2:])
    try:
        expect_loopback(container)
        wait_for_url("http://127.0.0.1:7201/health/ready")
        execute([context.binary, "put", "a", "b"])
        expect(execute([context.etcd_program("etcdctl"), "get", "a"]), "a\nb\n", "the key")
    finally:
        docker("stop", container)
    return "it builds with and without buildx, and the line of the manual gives a node"


def expect_loopback(container: str) -> None:
    bindings = inspect(container)["HostConfig"]["PortBindings"].values()
    expect({binding[0]["HostIp"] for binding in bindings}, {"127.0.0.1"}, "the published addresses")


@contextlib.contextmanager
def project(context: Context, name: str, *options: str, **variables: str) -> Iterator[Callable[..., str]]:
    program = context.conda("compose", "docker-compose") / "docker-compose"

    def compose(*arguments: str) -> str:
        command: Command = [program, f"--project-name=quorate-test-{os.getpid()}-{name}", *options, *arguments]
        return execute(command, cwd=ROOT, environment=variables)

    try:
        compose("up", "--wait")
        for container in compose("ps", "--quiet").split():
            expect_loopback(container)
        yield compose
    finally:
        (context.directory / f"{name}.log").write_text(compose("logs"))
        compose("down", "--volumes")


def run_job(context: Context) -> None:
    """Runs the job of the README in a second project, of which the host knows one port."""
    image = "quorate-test-python"
    build_image(context, image, "--build-arg=PACKAGES=python3")
    sales = context.directory / "sales"
    sales.mkdir()
    (sales / "job.py").write_text(manual_block("def map", "README.md"))
    (sales / "sales.csv").write_text("city,amount\nOslo,1\nRome,2\nOslo,4\n")
    start, job = manual_block("QUORATE_INPUT").splitlines()
    files = start.partition("docker compose")[2].partition(" up")[0].split()
    arguments = job.partition("&& quorate")[2].split()
    with project(context, "jobs", *files, QUORATE_IMAGE=image, QUORATE_PORTS="0", QUORATE_INPUT=str(sales)) as compose:
        outputs = [compose("exec", "-T", "-w", str(sales), "quorate-1", "quorate", *arguments)]
        for node in NODES:
            variables = {"QUORATE_ENDPOINTS": compose("port", f"quorate-{node}", "7101")}
            outputs.append(execute([context.binary, *arguments], cwd=sales, environment=variables))
    for output in outputs:
        expect(sorted(output.splitlines()), ["Oslo\t5.0", "Rome\t2.0"], "the output of the job")


def run_compose(context: Context) -> str:
    build_image(context)
    with project(context, "first", QUORATE_IMAGE=IMAGE) as compose:
        for node in NODES:
            compose("exec", "-T", "quorate-1", "quorate", "leader", "transfer", "--to", str(node))
            expect(execute([context.binary, "incr", "count"]).strip(), str(node), "the counter")
            with OPENER.open(f"http://127.0.0.1:720{node}/") as page:
                expect(b"<title>" in page.read(), True, "whether there is a page")
        expect(REDUNDANT in execute([context.binary, "status"]), True, "whether the host reaches all nodes")
        compose("down")
        compose("up", "--wait")
        expect(execute([context.etcd_program("etcdctl"), "get", "count"]), "count\n3\n", "the counter")
        run_job(context)
    return "the native client, etcdctl, the page and a job work from the host"
