"""Builds released commits from git. Everything is kept in `releases/COMMIT` of cargo's target directory."""

import functools
import io
import json
import os
import shutil
import subprocess
import tarfile
import tomllib
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from cluster import Failure, Program

ROOT = Path(__file__).resolve().parents[3]
CARGO = os.environ.get("CARGO", "cargo")


def output(command: Sequence[str | Path], directory: Path = ROOT, **variables: str) -> bytes:
    done = subprocess.run(command, cwd=directory, env=os.environ | variables, stdout=subprocess.PIPE, check=False)
    if done.returncode != 0:
        raise Failure(f"`{' '.join(map(str, command[:3]))} ...` exits with {done.returncode} in {directory}")
    return done.stdout


def resolve(commit: str) -> str:
    """Returns the full name of a commit."""
    try:
        return output(["git", "rev-parse", "--verify", "--quiet", f"{commit}^{{commit}}"]).decode().strip()
    except (Failure, FileNotFoundError):
        raise Failure(
            f"git does not find the commit {commit} in {ROOT}. Releases are built from the history: use a full clone, "
            "or run `git fetch --unshallow`"
        ) from None


@functools.cache
def cache() -> Path:
    metadata = json.loads(output([CARGO, "metadata", "--format-version=1", "--no-deps"]))
    return Path(metadata["target_directory"]) / "releases"


def export(commit: str) -> Path:
    """Returns a directory with the files of a commit."""
    full = resolve(commit)
    source = cache() / full[:7] / "source"
    if not source.exists():
        partial = source.with_suffix(".tmp")
        shutil.rmtree(partial, ignore_errors=True)
        with tarfile.open(fileobj=io.BytesIO(output(["git", "archive", full]))) as archive:
            archive.extraction_filter = getattr(tarfile, "data_filter", None)
            archive.extractall(partial)
        # Otherwise cargo takes it for a member of the present tree, in whose directory it is.
        if "workspace" not in tomllib.loads((partial / "Cargo.toml").read_text()):
            with (partial / "Cargo.toml").open("a") as manifest:
                manifest.write("\n[workspace]\n")
        partial.rename(source)
    return source


@functools.cache
def present_artifacts() -> list[dict[str, Any]]:
    """Builds the present tree with the features and the profile of `cargo test`, so usually there is nothing to do."""
    build = [CARGO, "test", "--locked", "--no-run", "--test=releases", "--message-format=json-render-diagnostics"]
    messages = map(json.loads, output(build).splitlines())
    return [message for message in messages if message["reason"] == "compiler-artifact"]


def present(binary: Path | None = None) -> Program:
    """Returns the program of the working tree, and builds it unless `binary` is given."""
    if not binary:
        binaries = (artifact for artifact in present_artifacts() if artifact["target"]["kind"] == ["bin"])
        binary = next(Path(found["executable"]) for found in binaries if found["target"]["name"] == "quorate")
    return Program("the present tree", binary.resolve(), ROOT)


def release(commit: str, binary: Path | None = None, exact: bool = False) -> Program:
    """Returns the program of a commit, and builds it unless `binary` is given.

    With `exact`, it has the dependencies of its own Cargo.lock. Otherwise it may have those of the present tree.
    """
    source = export(commit)
    if not binary:
        binary = source.parent / ("exact" if exact else "quick") / "quorate"
        if not binary.exists():
            print(f"building {commit}", flush=True)
            binary.parent.mkdir(exist_ok=True)
            libraries = None if exact else shared_dependencies(source)
            built = build_with_rustc(source, libraries) if libraries else build_with_cargo(source)
            built.rename(binary)
    return Program(source.parent.name, binary.resolve(), source)


def cargo_variables() -> dict[str, str]:
    # A target directory of their own, because the releases have the package name and version of the present tree.
    return {
        "CARGO_TARGET_DIR": str(cache() / "target"),
        "CARGO_INCREMENTAL": "0",
        "CARGO_PROFILE_DEV_OPT_LEVEL": "0",
        "CARGO_PROFILE_DEV_DEBUG": "false",
    }


def build_with_cargo(source: Path) -> Path:
    output([CARGO, "build", "--locked", "--bin=quorate"], source, **cargo_variables())
    return Path(shutil.copy(cache() / "target/debug/quorate", source.parent / "quorate.tmp"))


def describe_libraries(source: Path) -> list[Path]:
    """Returns the files in which rustdoc describes the libraries of the workspace as JSON."""
    described = source.parent / "doc"
    if not described.exists():
        written = cache() / "target/doc"
        shutil.rmtree(written, ignore_errors=True)
        command = [CARGO, "doc", "--locked", "--workspace", "--lib", "--no-deps"]
        if "internal-docs" in tomllib.loads((source / "Cargo.toml").read_text()).get("features", {}):
            command.append("--features=internal-docs")
        flags = "-Zunstable-options --output-format=json"
        output(command, source, RUSTC_BOOTSTRAP="1", RUSTDOCFLAGS=flags, **cargo_variables())
        written.rename(described)
    return sorted(described.glob("*.json"))


def series(version: str) -> list[str]:
    """Returns the part of a version that compatible versions have in common: 1 of 1.2.3, and 0.4 of 0.4.5."""
    parts = version.split(".")
    return parts[:2] if parts[0] == "0" else parts[:1]


def shared_dependencies(source: Path) -> dict[str, str] | None:
    """Returns the compiled library of each dependency of a release, if the present tree has them all."""
    manifest = tomllib.loads((source / "Cargo.toml").read_text())
    if manifest.get("workspace") or (source / "build.rs").exists():
        return None
    libraries = {}
    for name, dependency in manifest["dependencies"].items():
        details = {"version": dependency} if isinstance(dependency, str) else dependency
        if details.get("optional"):
            continue
        candidates = [
            artifact
            for artifact in present_artifacts()
            if f"#{name}@" in artifact["package_id"]
            and series(artifact["package_id"].rpartition("@")[2]) == series(details["version"])
            and artifact["target"]["kind"] != ["custom-build"]
            and set(details.get("features", [])) <= set(artifact["features"])
        ]
        if not candidates:
            print(f"the present tree has no {name} like that of the release, so all dependencies are built")
            return None
        # A crate that build scripts use is compiled a second time, without debug information.
        best = max(candidates, key=lambda artifact: (bool(artifact["profile"]["debuginfo"]), len(artifact["features"])))
        libraries[best["target"]["name"]] = best["filenames"][0]
    return libraries


def build_with_rustc(source: Path, libraries: dict[str, str]) -> Path:
    """Compiles only the crate of the release.

    Cargo would compile the dependencies again, because their features and profiles differ from release to release.
    """
    package = tomllib.loads((source / "Cargo.toml").read_text())["package"]
    variables = {"CARGO_PKG_NAME": package["name"], "CARGO_PKG_VERSION": package["version"]}
    library, binary = source.parent / "libquorate.rlib", source.parent / "quorate.tmp"
    rustc = ["rustc", "--crate-name=quorate", f"--edition={package['edition']}", "--cap-lints=allow"]
    rustc += ["-Cdebug-assertions=off", "-Cembed-bitcode=no", "-Cstrip=debuginfo"]
    rustc += [f"-Ldependency={directory}" for directory in {Path(file).parent for file in libraries.values()}]
    rustc += [f"--extern={name}={file}" for name, file in libraries.items()]
    # In the present tree, rustup selects the compiler that has built the dependencies.
    output([*rustc, "--crate-type=rlib", source / "src/lib.rs", "-o", library], ROOT, **variables)
    output([*rustc, f"--extern=quorate={library}", source / "src/main.rs", "-o", binary], ROOT, **variables)
    library.unlink()
    return binary
