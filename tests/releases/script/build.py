"""Builds released commits from git. Everything is kept in `releases/COMMIT` of cargo's target directory."""

import functools
import io
import json
import os
import shutil
import subprocess
import tarfile
import tempfile
import tomllib
from collections.abc import Sequence
from dataclasses import dataclass, field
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


def position(commit: str) -> int:
    """Returns a number by which releases sort from the first to the last."""
    return int(output(["git", "rev-list", "--count", resolve(commit)]))


def metadata(source: Path) -> dict[str, Any]:
    return dict(json.loads(output([CARGO, "metadata", "--format-version=1", "--no-deps"], source)))


@functools.cache
def cache() -> Path:
    return Path(metadata(ROOT)["target_directory"]) / "releases"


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
            built = None if exact else build_with_rustc(source)
            (built or build_with_cargo(source)).rename(binary)
    return Program(source.parent.name, binary.resolve(), source)


def cargo_variables() -> dict[str, str]:
    # A target directory of their own, because the releases have the package name of the present tree.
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
        flags = "-Zunstable-options --output-format=json"
        output(command, source, RUSTC_BOOTSTRAP="1", RUSTDOCFLAGS=flags, **cargo_variables())
        written.rename(described)
    return sorted(described.glob("*.json"))


def series(version: str) -> list[str]:
    """Returns the part of a version that compatible versions have in common: 1 of 1.2.3, and 0.4 of 0.4.5."""
    parts = version.lstrip("^=").split(".")
    return parts[:2] if parts[0] == "0" else parts[:1]


@dataclass
class Crate:
    """A package of a release's workspace, as `cargo metadata` describes it, and what the program needs of it."""

    package: dict[str, Any]
    features: set[str] = field(default_factory=set)
    # The features of each dependency that is in use.
    dependencies: dict[str, set[str]] = field(default_factory=dict)

    def declared(self) -> dict[str, dict[str, Any]]:
        """Returns the dependencies of the library, optional ones too."""
        return {each["name"]: each for each in self.package["dependencies"] if each["kind"] is None}

    def target(self, kind: str) -> dict[str, Any]:
        return dict(next(target for target in self.package["targets"] if target["kind"] == [kind]))


def enable(crates: dict[str, Crate], name: str, features: Sequence[str]) -> None:
    """Enables features of a crate and all that follows from them, as cargo does."""
    crate = crates[name]

    def use(dependency: str, *more: str) -> None:
        details = crate.declared()[dependency]
        wanted = [*details["features"], *more]
        crate.dependencies.setdefault(dependency, set()).update(wanted)
        if dependency in crates:
            enable(crates, dependency, wanted + ["default"] * details["uses_default_features"])

    for dependency, details in crate.declared().items():
        if not details["optional"] and dependency not in crate.dependencies:
            use(dependency)
    for feature in features:
        if feature.startswith("dep:") or "/" in feature:
            use(*feature.removeprefix("dep:").split("/"))
        elif feature not in crate.features:
            crate.features.add(feature)
            enable(crates, name, crate.package["features"].get(feature, []))


@functools.cache
def linked_by_present() -> set[str]:
    """Returns the crates that the present library is linked with, each as `NAME-HASH`."""
    libraries = (artifact for artifact in present_artifacts() if artifact["target"]["kind"] == ["lib"])
    library = next(found["filenames"][0] for found in libraries if found["target"]["name"] == "quorate")
    return set(output(["rustc", "-Zls=root", library], RUSTC_BOOTSTRAP="1").decode().split())


def compiled(name: str, version: str, features: set[str]) -> str | None:
    """Returns `CRATE=FILE` of a dependency of the present tree that has a compatible version and these features."""
    candidates = [
        artifact
        for artifact in present_artifacts()
        if f"#{name}@" in artifact["package_id"]
        and series(artifact["package_id"].rpartition("@")[2]) == series(version)
        and artifact["target"]["kind"] != ["custom-build"]
        and features <= set(artifact["features"])
    ]
    # A crate that build scripts or macros use may be compiled a second time, and the two have different types.
    candidates.sort(key=lambda found: Path(found["filenames"][0]).stem.removeprefix("lib") not in linked_by_present())
    return f"{candidates[0]['target']['name']}={candidates[0]['filenames'][0]}" if candidates else None


def build_with_rustc(source: Path) -> Path | None:
    """Compiles only the crates of the release's workspace, if the present tree has all their dependencies.

    Cargo would compile the dependencies again, because their features and profiles differ from release to release.
    """
    crates = {package["name"]: Crate(package) for package in metadata(source)["packages"]}
    enable(crates, "quorate", ["default"])
    libraries: dict[str, str] = {}
    for crate in crates.values():
        for name in crate.dependencies.keys() - crates.keys():
            if not (library := compiled(name, crate.declared()[name]["req"], crate.dependencies[name])):
                print(f"the present tree has no {name} like that of the release, so all dependencies are built")
                return None
            libraries[name] = library
    directories = {Path(library.partition("=")[2]).parent for library in libraries.values()}

    def compile_target(crate: Crate, kind: str, file: Path, *options: str) -> None:
        target = crate.target(kind)
        rustc = ["rustc", f"--crate-name={target['name']}", f"--crate-type={kind}", f"--edition={target['edition']}"]
        rustc += ["--cap-lints=allow", "-Cdebug-assertions=off", "-Cembed-bitcode=no", "-Cstrip=debuginfo", *options]
        rustc += [f'--cfg=feature="{feature}"' for feature in crate.features]
        rustc += [f"-Ldependency={directory}" for directory in directories]
        rustc += [f"--extern={libraries[name]}" for name in crate.dependencies]
        variables = {"CARGO_PKG_NAME": crate.package["name"], "CARGO_PKG_VERSION": crate.package["version"]}
        # In the present tree, rustup selects the compiler that has built the dependencies.
        output([*rustc, target["src_path"], "-o", file], ROOT, **variables)

    def compile_library(name: str, directory: Path) -> None:
        for dependency in crates[name].dependencies:
            if dependency not in libraries:
                compile_library(dependency, directory)
        crate_name = crates[name].target("lib")["name"]
        file = directory / f"lib{crate_name}.rlib"
        compile_target(crates[name], "lib", file)
        libraries[name] = f"{crate_name}={file}"

    binary = source.parent / "quorate.tmp"
    with tempfile.TemporaryDirectory(dir=source.parent) as temporary:
        directories.add(Path(temporary))
        try:
            compile_library("quorate", Path(temporary))
            compile_target(crates["quorate"], "bin", binary, f"--extern={libraries['quorate']}")
        except Failure:
            print("the release does not compile with the dependencies of the present tree, so its own are built")
            return None
    return binary
