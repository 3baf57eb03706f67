"""Builds released commits from git. Everything is kept in `releases/COMMIT` of cargo's target directory."""

import functools
import hashlib
import io
import json
import os
import shutil
import subprocess
import tarfile
import tomllib
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from cluster import Failure, Program

ROOT = Path(__file__).resolve().parents[3]
SCRIPT = Path(__file__).resolve().parent
CARGO = os.environ.get("CARGO", "cargo")
CODE_OPTIONS = ("-Cdebug-assertions=off", "-Cembed-bitcode=no", "-Cstrip=debuginfo")


def output(command: Sequence[str | Path], directory: Path = ROOT, **variables: str) -> bytes:
    done = subprocess.run(command, cwd=directory, env=os.environ | variables, stdout=subprocess.PIPE, check=False)
    if done.returncode != 0:
        raise Failure(f"`{' '.join(map(str, command[:3]))} ...` exits with {done.returncode} in {directory}")
    return done.stdout


def cargo(source: Path, *arguments: str, **variables: str) -> bytes:
    """Runs cargo for a tree from the present one. Within a release, rustup would install that release's toolchain."""
    return output([CARGO, *arguments, f"--manifest-path={source / 'Cargo.toml'}"], ROOT, **variables)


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
    return dict(json.loads(cargo(source, "metadata", "--format-version=1", "--no-deps")))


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
    build = [CARGO, "test", "--locked", "--no-run", "--test=supervision"]
    build.append("--message-format=json-render-diagnostics")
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
        "CARGO_PROFILE_DEV_DEBUG": "false",
    }


def build_with_cargo(source: Path) -> Path:
    cargo(source, "build", "--locked", "--bin=quorate", **cargo_variables())
    return Path(shutil.copy(cache() / "target/debug/quorate", source.parent / "quorate.tmp"))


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
    """Returns `CRATE=FILE` of a dependency of the present tree that has a compatible version and these features.

    If the present tree has only other versions, it returns one of those, and the compiler decides whether that fits.
    """
    candidates = [
        artifact
        for artifact in present_artifacts()
        if f"#{name}@" in artifact["package_id"] and artifact["target"]["kind"] != ["custom-build"]
    ]
    if compatible := [it for it in candidates if series(it["package_id"].rpartition("@")[2]) == series(version)]:
        candidates = [artifact for artifact in compatible if features <= set(artifact["features"])]
    # A crate that build scripts or macros use may be compiled a second time, and the two have different types.
    candidates.sort(key=lambda found: Path(found["filenames"][0]).stem.removeprefix("lib") not in linked_by_present())
    return f"{candidates[0]['target']['name']}={candidates[0]['filenames'][0]}" if candidates else None


def search_paths() -> list[str]:
    """Returns the options by which rustc finds indirect dependencies. Cargo gives each crate a directory of its own."""
    libraries = (it for it in present_artifacts() if not it["executable"] and it["target"]["kind"] != ["custom-build"])
    return [f"-Ldependency={Path(library['filenames'][0]).parent}" for library in libraries]


def is_current(binary: Path, library: Path) -> bool:
    """Returns whether a program is newer than its library, and than each source file that it may include."""
    inputs = [library, *SCRIPT.glob("*.rs"), *SCRIPT.parent.glob("*.rs")]
    return binary.exists() and all(file.stat().st_mtime_ns < binary.stat().st_mtime_ns for file in inputs)


class Libraries:
    """The crates of a release's workspace, compiled without optimization against the dependencies of the present tree.

    Cargo would compile the dependencies again, because their features and profiles differ from release to release.
    """

    def __init__(self, source: Path) -> None:
        self.crates = {package["name"]: Crate(package) for package in metadata(source)["packages"]}
        enable(self.crates, "quorate", ["default"])
        # `CRATE=FILE` for each package.
        self.externs: dict[str, str] = {}
        for crate in self.crates.values():
            for name in crate.dependencies.keys() - self.crates.keys():
                if not (library := compiled(name, crate.declared()[name]["req"], crate.dependencies[name])):
                    raise Failure(f"the present tree has no {name} like that of the release")
                self.externs[name] = library
        # The names of the files change with the compiler, the features and the profile.
        digest = hashlib.sha256(" ".join(sorted(self.externs.values())).encode()).hexdigest()
        self.directory = source.parent / f"libraries-{digest[:8]}"
        self.directory.mkdir(exist_ok=True)
        self._compile("quorate")

    def link(self, binary: Path, main: Path | None = None) -> Path:
        """Builds a program that uses the library `quorate`, by default the release's own."""
        crate = self.crates["quorate"]
        target = crate.target("bin") | ({"name": main.stem, "src_path": main} if main else {})
        if not main or not is_current(binary, Path(self.externs["quorate"].partition("=")[2])):
            self._run("rustc", crate, target, *CODE_OPTIONS, f"--extern={self.externs['quorate']}", "-o", binary)
        return binary

    def describe(self) -> list[Path]:
        """Returns the files in which rustdoc describes the libraries as JSON."""
        files = []
        for name in sorted(self.crates.keys() & self.externs.keys()):
            crate = self.crates[name]
            file = self.directory / f"{crate.target('lib')['name']}.json"
            if not file.exists():
                options = ["-Zunstable-options", "--output-format=json", f"--out-dir={self.directory}"]
                self._run("rustdoc", crate, crate.target("lib"), *options, RUSTC_BOOTSTRAP="1")
            files.append(file)
        return files

    def _compile(self, name: str) -> None:
        crate = self.crates[name]
        for dependency in crate.dependencies:
            if dependency not in self.externs:
                self._compile(dependency)
        target = crate.target("lib")
        file = self.directory / f"lib{target['name']}.rlib"
        if not file.exists():
            self._run("rustc", crate, target, *CODE_OPTIONS, "-o", file)
        self.externs[name] = f"{target['name']}={file}"

    def _run(self, tool: str, crate: Crate, target: dict[str, Any], *options: str | Path, **variables: str) -> None:
        command = [tool, f"--crate-name={target['name']}", f"--crate-type={target['kind'][0]}"]
        command += [f"--edition={target['edition']}", "--cap-lints=allow"]
        command += [f'--cfg=feature="{feature}"' for feature in crate.features]
        command += [f"-Ldependency={self.directory}", *search_paths()]
        command += [f"--extern={self.externs[name]}" for name in crate.dependencies]
        variables |= {"CARGO_PKG_NAME": crate.package["name"], "CARGO_PKG_VERSION": crate.package["version"]}
        # In the present tree, rustup selects the compiler that has built the dependencies.
        output([*command, *options, target["src_path"]], ROOT, **variables)


def link_with_present(binary: Path, main: Path, packages: Sequence[str]) -> Path:
    """Builds a program that uses the present library, and these of its dependencies."""
    externs = {}
    for artifact in present_artifacts():
        name = artifact["target"]["name"]
        file = Path(artifact["filenames"][0])
        is_linked = name in packages and file.stem.removeprefix("lib") in linked_by_present()
        if artifact["target"]["kind"] == ["lib"] and (name == "quorate" or is_linked):
            externs[name] = file
    command = ["rustc", "--edition=2024", "--cap-lints=allow", *CODE_OPTIONS, *search_paths()]
    command += [f"--extern={name}={file}" for name, file in externs.items()]
    if not is_current(binary, externs["quorate"]):
        output([*command, "-o", binary, main])
    return binary


def link_with_both(old: Program, name: str, packages: Sequence[str]) -> tuple[Path, Path]:
    """Builds `NAME.rs` with the library of a release, and with the present one."""
    main = SCRIPT / f"{name}.rs"
    libraries = Libraries(old.source)
    released = libraries.link(libraries.directory / f"released-{name}", main)
    # All releases share this program.
    return released, link_with_present(cache() / f"present-{name}", main, packages)


def build_with_rustc(source: Path) -> Path | None:
    """Returns nothing if the release does not compile with the dependencies of the present tree."""
    try:
        return Libraries(source).link(source.parent / "quorate.tmp")
    except Failure as failure:
        print(f"{failure}, so all dependencies of the release are built")
        return None
