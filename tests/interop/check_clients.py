"""Client libraries: etcd3gw (JSON) and aetcd (gRPC) for Python, Go's package concurrency, and the crate etcd-client."""

import os
import shutil
from pathlib import Path

from support import Cluster, Context, execute

HERE = Path(__file__).parent


def run_python(context: Context) -> str:
    packages = ["etcd3gw==2.8.0", "aetcd==1.0.0"]
    python, cluster = context.python_with(*packages), Cluster(context)
    execute([python, HERE / "use_clients.py", cluster.etcd[2]])
    return ", ".join(packages)


def run_grpcio(context: Context) -> str:
    package = "grpcio==1.86.1"
    execute([context.python_with(package), HERE / "use_grpcio.py", *Cluster(context).etcd.values()])
    return f"{package} with three endpoints, with and without gzip"


def build_go(context: Context, directory: str) -> Path:
    """Builds the program in a directory beside this file, with etcd's client from Debian."""
    root = context.debian("go", ["golang-go", "golang-etcd-server-dev"], needing="golang-")
    # Packages that were already installed are not unpacked.
    go = next(root.glob("usr/lib/go-*/bin/go"), None) or shutil.which("go") or "go"
    environment = {"GOPATH": f"{root}/usr/share/gocode:/usr/share/gocode", "GOCACHE": f"{root}/cache"}
    environment |= {"GO111MODULE": "off", "CGO_ENABLED": "0", "GOFLAGS": "", "GOROOT": ""}
    program = root / f"use-{directory}"
    execute([go, "build", "-o", program, HERE / directory / "main.go"], environment=environment)
    return program


def run_go(context: Context) -> str:
    execute([build_go(context, "go"), *Cluster(context).etcd.values()])
    return "mutexes, elections and transactions of the package concurrency"


def run_rust(context: Context) -> str:
    root = context.debian("protoc", ["protobuf-compiler", "libprotobuf-dev"], needing="libproto")
    environment = {"PROTOC": f"{root}/usr/bin/protoc", "PROTOC_INCLUDE": f"{root}/usr/include"}
    environment["LD_LIBRARY_PATH"] = ":".join(map(str, root.glob("usr/lib/*-linux-*")))
    target = context.tools / "rust"
    build = ["build", "--locked", "--manifest-path", f"{HERE}/rust/Cargo.toml", "--target-dir", str(target)]
    execute([os.environ.get("CARGO", "cargo"), *build], environment=environment)
    execute([target / "debug/use-etcd-client", *Cluster(context).etcd.values()])
    return "keys, watches, leases, locks and elections with the crate etcd-client"
