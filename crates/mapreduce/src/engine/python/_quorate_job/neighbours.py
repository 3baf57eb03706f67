"""Decides whether an import means a file beside the job, or the installed module with the same name.

Such a file is shipped because of its name alone. It may be a module of the job, or an unrelated script.
"""

from __future__ import annotations

import ast
import os

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator


def nodes(path: str) -> Iterator[ast.AST]:
    """Yields the syntax of a file, or of all files in a directory."""
    if os.path.isdir(path):
        for name in os.listdir(path):
            yield from nodes(os.path.join(path, name))
    elif path.endswith(".py"):
        try:
            with open(path, "rb") as source:
                yield from ast.walk(ast.parse(source.read()))
        except (SyntaxError, ValueError):
            return


def used_names(module: str, syntax: list[ast.AST]) -> Iterator[str]:
    aliases = {module, *(node.asname for node in syntax if isinstance(node, ast.alias) and node.name == module)}
    for node in syntax:
        if isinstance(node, ast.Attribute) and isinstance(node.value, ast.Name) and node.value.id in aliases:
            yield node.attr
        elif isinstance(node, ast.ImportFrom) and node.module == module:
            yield from (alias.name for alias in node.names)
        elif isinstance(node, (ast.ImportFrom, ast.alias)):
            first, *others = (node.name if isinstance(node, ast.alias) else node.module or "").split(".")
            yield from others[:1] if first == module else ()


def defined_names(path: str, module: str) -> Iterator[str]:
    if os.path.isdir(path):
        yield from (name.partition(".")[0] for name in os.listdir(path))
    for node in nodes(path):
        if isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef)):
            yield node.name
        elif isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store):
            yield node.id
        # A script may import the library that it is named after.
        elif isinstance(node, (ast.Import, ast.ImportFrom)) and not imports(node, module):
            yield from (alias.asname or alias.name for alias in node.names)


def imports(node: ast.AST, module: str) -> bool:
    if isinstance(node, ast.ImportFrom):
        return node.module == module and not node.level
    return isinstance(node, ast.Import) and any(alias.name == module for alias in node.names)


def hide_if_unrelated(path: str) -> None:
    """Hides the task's copy of a neighbour that has none of the names which the job takes from the module."""
    module = path.partition(".")[0]
    syntax = [node for other in os.listdir() if other != path for node in nodes(other)]
    used = set(used_names(module, syntax))
    defined = set(defined_names(path, module))
    if not used or "*" in used:
        # The module may be there for its side effects, or for `getattr`.
        is_unrelated = os.path.isfile(path) and any(imports(node, module) for node in nodes(path))
    else:
        is_unrelated = defined.isdisjoint({*used, "*", "__getattr__"})
    if is_unrelated:
        os.rename(path, f".{path}.unused")
