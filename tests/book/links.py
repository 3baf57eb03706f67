"""Finds the links of a built book that lead nowhere.

`cargo test --test docs` checks the same links as GitHub shows them. The book has other paths and its own anchors.
"""

import tempfile
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urlsplit


class Page(HTMLParser):
    def __init__(self, file: Path) -> None:
        super().__init__()
        self.links: list[str] = []
        self.anchors: set[str] = set()
        self.feed(file.read_text(encoding="utf-8"))

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        for name, value in attrs:
            if value and name in ("href", "src"):
                self.links.append(value)
            elif value and name == "id":
                self.anchors.add(value)


def broken_links(book: Path) -> list[str]:
    pages = {file: Page(file) for file in sorted(book.rglob("*.html"))}
    problems = []
    for file, page in pages.items():
        for link in page.links:
            url = urlsplit(link)
            if url.scheme:
                continue
            target = (file.parent / unquote(url.path)).resolve() if url.path else file
            is_there = target.is_file() and target.is_relative_to(book)
            has_anchor = not url.fragment or (target in pages and unquote(url.fragment) in pages[target].anchors)
            if not (is_there and has_anchor):
                problems.append(f"{file.relative_to(book)}: broken link to {link}")
    return problems


def check_that_broken_links_are_found() -> None:
    good = ["a.html", "#x", "a.html#x", "https://rustup.rs"]
    bad = ["b.html", "#y", "a.html#y", "../outside.html"]
    with tempfile.TemporaryDirectory() as directory:
        book = Path(directory).resolve() / "book"
        book.mkdir()
        (book.parent / "outside.html").touch()
        (book / "a.html").write_text("".join(f'<a id="x" href="{link}"></a>' for link in good + bad))
        assert broken_links(book) == [f"a.html: broken link to {link}" for link in bad]
