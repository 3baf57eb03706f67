"""A preprocessor of mdBook that adds the files outside `docs` to the book.

The pages link to the changelog, sample configurations and examples by their paths in the repository, where the pages
must work too. mdBook knows only `docs`. So each linked file becomes a page below `files/`, and the links follow it.
"""

import json
import os
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[1]
DOCS = ROOT / "docs"

# A fenced block or a code span, whose text must stay as it is, or the target of a link without a scheme.
CODE_OR_LINK = re.compile(r"(`+).*?\1|\]\((?P<path>[^)#:\s]+)(?P<anchor>#[^)\s]*)?\)", re.DOTALL)

LANGUAGES = {".rs": "rust", ".py": "python", ".yml": "yaml", ".service": "ini", ".timer": "ini", "": "dockerfile"}

Chapter = dict[str, Any]


def place_of(file: Path) -> Path:
    """Returns the path of a file's page in the book."""
    if file.is_relative_to(DOCS):
        return file.relative_to(DOCS)
    place = "files" / file.relative_to(ROOT)
    return place if file.suffix == ".md" else place.with_name(f"{place.name}.md")


def needs_page(file: Path) -> bool:
    """Returns whether a linked file needs a page. mdBook copies the other files of `docs`, such as pictures."""
    return file.suffix == ".md" or not file.is_relative_to(DOCS)


def text_of(file: Path) -> str:
    """Returns a file or directory as Markdown."""
    title = f"# {file.relative_to(ROOT)}\n\n"
    if file.is_dir():
        names = "".join(f"* `{entry.name}`\n" for entry in sorted(file.iterdir()))
        return f"{title}This directory of the source code contains:\n\n{names}"
    text = file.read_text(encoding="utf-8")
    if file.suffix == ".md":
        return text
    fence = "`" * max([3, *(len(run) + 1 for run in re.findall("`+", text))])
    return f"{title}{fence}{LANGUAGES.get(file.suffix, file.suffix[1:])}\n{text}{fence}\n"


def relink(file: Path, text: str, linked: set[Path]) -> str:
    """Returns the text of a page with its links as they are in the book. Adds their files to `linked`."""

    def replace(match: re.Match[str]) -> str:
        if match["path"] is None:
            return match[0]
        target = Path(os.path.normpath(file.parent / match["path"]))
        if not target.is_relative_to(ROOT) or not target.exists():
            sys.exit(f"{file.relative_to(ROOT)} links to {match['path']}, which is not a file of the repository")
        linked.add(target)
        return f"]({os.path.relpath(place_of(target), place_of(file).parent)}{match['anchor'] or ''})"

    return CODE_OR_LINK.sub(replace, text)


def chapters_in(items: list[Any]) -> Iterator[Chapter]:
    """Yields the chapters that have a page. Separators, titles of parts and headings of groups have none."""
    for item in items:
        if isinstance(item, dict) and "Chapter" in item:
            if item["Chapter"]["path"] is not None:
                yield item["Chapter"]
            yield from chapters_in(item["Chapter"]["sub_items"])


def fill(chapter: Chapter, file: Path, linked: set[Path]) -> None:
    chapter["content"] = relink(file, text_of(file), linked)
    chapter["path"] = chapter["source_path"] = str(place_of(file))


def new_chapter(name: str, number: list[int]) -> Chapter:
    # mdBook derives the nesting in the sidebar from the numbers.
    empty: Chapter = {"content": "", "path": None, "source_path": None, "sub_items": [], "parent_names": []}
    return {**empty, "name": name, "number": number}


def add_files(items: list[Any]) -> None:
    linked: set[Path] = set()
    listed: set[Path] = set()
    for chapter in chapters_in(items):
        file = Path(os.path.normpath(DOCS / chapter["path"]))
        fill(chapter, file, linked)
        listed.add(file)

    number = len(items) + 1
    added: dict[Path, Chapter] = {}
    # An added page can link to further files.
    while missing := {file for file in linked - listed - added.keys() if needs_page(file)}:
        for file in missing:
            added[file] = new_chapter(str(file.relative_to(ROOT)), [number, len(added) + 1])
            fill(added[file], file, linked)

    group = new_chapter("Samples and other files", [number])
    group["sub_items"] = [{"Chapter": added[file]} for file in sorted(added)]
    items.append({"Chapter": group})


def main() -> None:
    # mdBook first asks whether a renderer is supported, and takes exit code 0 as yes.
    if sys.argv[1:2] == ["supports"]:
        return
    _context, book = json.load(sys.stdin.buffer)
    add_files(book["items"])
    json.dump(book, sys.stdout)


if __name__ == "__main__":
    main()
