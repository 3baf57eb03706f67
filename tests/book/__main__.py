"""Builds the manual with mdBook, checks each link of the result, and uses its search in Chromium.

Usage: python3 tests/book [SCREENSHOT_DIRECTORY]. Needs mdbook and the Debian packages chromium and chromium-driver.
"""

import functools
import http.server
import json
import subprocess
import sys
import tempfile
import threading
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))
sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tests/common"))

from web import ROOT, SIZES, Browser, wait_for

from launcher import temporary_launcher
from links import broken_links, check_that_broken_links_are_found

# What readers type, and a page that must be among the first results.
SEARCHES = {
    "restore bucket": "backup.html",
    "undo deletion": "undo.html",
    "QuorateNoLeader": "troubleshooting.html",
    "Idempotency-Key": "http.html",
    "hang_timeout_ms": "files/config/reference.toml.html",
}
FIRST_RESULTS = 10


class Quiet(http.server.SimpleHTTPRequestHandler):
    def log_message(self, format: str, *args: object) -> None:
        pass


def build(book: Path) -> None:
    command = ["mdbook", "build", str(ROOT / "docs"), "--dest-dir", str(book)]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    # mdBook only warns of text that it takes for an unclosed HTML tag, and leaves that text out.
    if done.returncode != 0 or "WARN" in done.stderr:
        sys.exit(done.stderr)


def check_search(browser: Browser, url: str, words: str, page: str) -> None:
    browser.open(url, SIZES["desktop"])
    browser.run("document.getElementById('mdbook-search-toggle').click()")
    bar = "document.getElementById('mdbook-searchbar')"
    links = "[...document.querySelectorAll('#mdbook-searchresults a')].map(link => link.href.split('?')[0])"

    def search() -> list[str]:
        # The index loads after the search has opened, and only then do keys have an effect.
        browser.run(f"({bar}.value = {json.dumps(words)}, {bar}.dispatchEvent(new KeyboardEvent('keyup')))")
        found: list[str] = browser.run(links)
        return found

    results, _ = wait_for(f"results for {words!r}", search)
    assert url + page in results[:FIRST_RESULTS], f"{words!r} finds {results}"


def check_in_browser(book: Path, screenshots: Path | None) -> None:
    # Below a path, as on GitHub Pages.
    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), functools.partial(Quiet, directory=str(book.parent)))
    threading.Thread(target=server.serve_forever, daemon=True).start()
    url = f"http://127.0.0.1:{server.server_port}/{book.name}/"
    with temporary_launcher() as launcher:
        browser = Browser(launcher.port())
        try:
            for words, page in SEARCHES.items():
                check_search(browser, url, words, page)
            for name, size in SIZES.items():
                browser.open(url, size)
                assert browser.run("document.documentElement.scrollWidth") <= size[0], f"too wide for a {name}"
                if screenshots:
                    browser.save_screenshot(screenshots / f"book-{name}.png")
            assert browser.errors() == []
        finally:
            browser.stop()
            server.shutdown()


def main() -> None:
    check_that_broken_links_are_found()
    with tempfile.TemporaryDirectory() as directory:
        book = Path(directory).resolve() / "book"
        build(book)
        if problems := broken_links(book):
            sys.exit("\n".join(problems))
        check_in_browser(book, Path(sys.argv[1]) if sys.argv[1:] else None)
        print(f"book: {len(list(book.rglob('*.html')))} pages are ok")


main()
