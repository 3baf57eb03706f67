"""Compares the items that `cargo doc` shows for the crate `quorate` with items.txt, so that a diff shows each change.

cargo doc --no-deps && python3 tests/public-api target/doc [--write]
"""

import argparse
import difflib
import re
import sys
from collections.abc import Iterator
from pathlib import Path

LIST = Path(__file__).with_name("items.txt")
# The members that a type or trait defines. The implementations of traits follow them on the page.
MEMBER = re.compile(r'<section id="(?:method|tymethod|associatedconstant|associatedtype)\.(\w+)')
END_OF_MEMBERS = re.compile(
    r'id="(?:trait-implementations|synthetic-implementations|foreign-impls|implementors|deref-)'
)


def items(crate: Path) -> Iterator[str]:
    """Returns the types, traits, functions, constants and methods, without fields and variants."""
    index = (crate / "all.html").read_text()
    for page, path in re.findall(r'<li><a href="([\w/]+\.\w+\.html)">([\w:]+)</a></li>', index):
        yield path
        own = END_OF_MEMBERS.split((crate / page).read_text())[0]
        yield from (f"{path}::{name}" for name in MEMBER.findall(own))


def main() -> None:
    parser = argparse.ArgumentParser(prog="python3 tests/public-api", description=__doc__)
    parser.add_argument("directory", type=Path, help="the output of `cargo doc`")
    parser.add_argument("--write", action="store_true", help="replace items.txt")
    options = parser.parse_args()
    shown = sorted(set(items(options.directory / "quorate")))
    if options.write:
        LIST.write_text("".join(f"{path}\n" for path in shown))
    if changes := list(difflib.unified_diff(LIST.read_text().split(), shown, "items.txt", "cargo doc", lineterm="")):
        print("\n".join(changes))
        sys.exit("error: the public items have changed; make new ones private, or repeat this with --write")
    print(f"ok: {len(shown)} public items")


main()
