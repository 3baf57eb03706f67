"""Records the names, signatures and examples of the Python package.

python/tests/test_releases.py also loads this file, to describe the present package in the same way.
"""

import dataclasses
import dis
import importlib
import inspect
import json
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest import mock

MODULES = ("quorate", "quorate.testing")
# Programs create these classes and the records. The other constructors take inner objects.
CONSTRUCTED = ("AsyncClient", "Client", "Cluster")
PUBLIC = re.compile(r"[a-zA-Z]\w*|__(init|a?enter|a?exit|a?iter|a?next|await|bool|len|eq)__")


def is_own(item: object) -> bool:
    return inspect.isclass(item) and item.__module__.partition(".")[0] == "quorate"


def describe_function(function: Any) -> Iterator[str]:
    """Annotations are left out, because they may become wider."""
    yield "async function" if inspect.iscoroutinefunction(function) else "function"
    if function.__name__.startswith("__") and function.__name__ != "__init__":
        return
    parameters = [each for each in inspect.signature(function).parameters.values() if each.name != "self"]
    for position, each in enumerate(parameters):
        if each.kind in (each.VAR_POSITIONAL, each.VAR_KEYWORD):
            yield each.kind.description
            continue
        if each.kind != each.KEYWORD_ONLY:
            yield f"{each.name} at {position}"
        if each.kind != each.POSITIONAL_ONLY:
            yield f"{each.name} by name"
        yield f"requires {each.name}" if each.default is each.empty else f"{each.name}={each.default!r}"


def describe_class(path: str, kind: type, exported: list[object]) -> Iterator[tuple[str, list[str]]]:
    bases = [base for base in kind.__mro__[1:-1] if base in exported or base.__module__ == "builtins"]
    if kind in exported:
        yield path, ["class", *(f"inherits {base.__name__}" for base in bases)]
    members: dict[str, Any] = {}
    for base in filter(is_own, reversed(kind.__mro__)):
        members |= vars(base)
        if constructor := vars(base).get("__init__"):
            members |= {step.argval: None for step in dis.get_instructions(constructor) if step.opname == "STORE_ATTR"}
    for name in filter(PUBLIC.fullmatch, members):
        member = members[name]
        function = member.fget if isinstance(member, property) else member
        if not inspect.isfunction(function):
            yield f"{path}.{name}", ["attribute"]
            continue
        if name == "__init__" and not (kind.__name__ in CONSTRUCTED or dataclasses.is_dataclass(kind)):
            continue
        yield f"{path}.{name}", ["attribute"] if isinstance(member, property) else list(describe_function(function))
        # A program reaches some classes only as results, as in `held.lost.wait()`.
        result = function.__globals__.get(str(function.__annotations__.get("return")).partition("[")[0])
        if result and is_own(result) and result not in exported and kind in exported:
            yield from describe_class(f"{path}.{name}", result, exported)


def describe() -> dict[str, list[str]]:
    """Returns each public name of the importable package, with the facts on which programs may rely."""
    modules = [importlib.import_module(name) for name in MODULES]
    exported = {f"{module.__name__}.{name}": getattr(module, name) for module in modules for name in module.__all__}
    names = {"quorate.__version__": ["attribute"]} if hasattr(modules[0], "__version__") else {}
    for path, item in exported.items():
        if inspect.isclass(item):
            names.update(describe_class(path, item, list(exported.values())))
        else:
            names[path] = list(describe_function(item)) if callable(item) else ["attribute"]
    return names


def code_of(page: str) -> list[str]:
    return "\n".join(re.findall(r"^```python\n(.*?)^```", page, re.DOTALL | re.MULTILINE)).splitlines()


def record(source: Path, directory: Path) -> None:
    # The native module defines no public class, so it need not be compiled.
    with (
        mock.patch.dict(sys.modules, {"quorate._native": mock.Mock()}),
        mock.patch.object(sys, "path", [str(source / "python"), *sys.path]),
    ):
        names = describe()
    readme = (source / "README.md").read_text().split("## Use it from Python")[1].split("\n## ")[0]
    examples = {
        "manual": code_of((source / "docs/python.md").read_text()),
        "readme": code_of(readme),
        "watches": code_of((source / "docs/watches.md").read_text()),
    }
    examples |= {file.stem: file.read_text().splitlines() for file in source.glob("examples/*.py")}
    text = json.dumps({"names": names, "examples": examples}, indent=1, sort_keys=True)
    (directory / "python.json").write_text(text + "\n")
    print(f"recorded {len(names)} Python names", flush=True)
