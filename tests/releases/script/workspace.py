"""Joins rustdoc's descriptions of the crates of a workspace, so that a re-export leads to the item that it names."""

from collections.abc import Callable
from typing import Any

Item = dict[str, Any]

# The keys whose numbers identify items.
ID_KEYS = {"id", "items", "fields", "tuple", "variants", "impls", "implementations"}


def renumbered(value: Any, number: Callable[[int], int], key: str = "") -> Any:
    if isinstance(value, dict):
        return {name: renumbered(inner, number, name) for name, inner in value.items()}
    if isinstance(value, list):
        return [renumbered(inner, number, key) for inner in value]
    return number(value) if key in ID_KEYS and isinstance(value, int) else value


def crate_name(crate: Item) -> str:
    return str(crate["index"][str(crate["root"])]["name"])


def join(crates: list[Item]) -> Item:
    """Returns one description with the items of all crates. Its `roots` are their top modules, by name.

    Each description has its own numbers. It knows the items of the others only by the paths of their definitions.
    """
    names = [crate_name(crate) for crate in crates]

    def unique(position: int, number: int) -> int:
        return number * len(crates) + position

    defined = {
        (definition["kind"], *definition["path"]): unique(position, int(number))
        for position, crate in enumerate(crates)
        for number, definition in crate["paths"].items()
        if definition["crate_id"] == 0
    }
    joined: Item = {"index": {}, "paths": {}, "roots": {}}
    for position, crate in enumerate(crates):

        def number(own: int, position: int = position, crate: Item = crate) -> int:
            definition = crate["paths"].get(str(own))
            if definition and definition["crate_id"] != 0:
                return defined.get((definition["kind"], *definition["path"]), unique(position, own))
            return unique(position, own)

        for own, item in crate["index"].items():
            joined["index"][str(unique(position, int(own)))] = renumbered(item, number)
        for own, definition in crate["paths"].items():
            # An item that a crate hides from its documentation must not count as one of a library.
            crate_id = 0 if definition["path"][0] in names else definition["crate_id"]
            joined["paths"][str(unique(position, int(own)))] = definition | {"crate_id": crate_id}
        joined["roots"][names[position]] = unique(position, crate["root"])
    return joined
