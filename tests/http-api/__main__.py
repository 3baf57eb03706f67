"""Tests the HTTP API with real clients: python3 tests/http-api BINARY [SCREENSHOT_DIRECTORY]

Needs curl, schemathesis, and the Debian packages nginx, chromium and chromium-driver.
"""

import contextlib
import json
import os
import re
import resource
import socket
import subprocess
import sys
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))
sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tests/common"))

from web import ROOT, SIZES, Browser, Cluster, get, wait_for

from launcher import temporary_launcher
from nginx import start_nginx

# WebDriver's codes for keys.
ENTER, TAB, CONTROL = "\ue007", "\ue004", "\ue009"


class Stage:
    """A cluster with four shards, and a browser."""

    def __init__(self, cluster: Any, browser: Any, screenshots: Path) -> None:
        self.cluster = cluster
        self.browser = browser
        self.screenshots = screenshots
        self.url = f"http://{cluster.web[0]}"

    def put(self, key: str, value: bytes, **parameters: str) -> None:
        url = f"{self.url}/v1/kv?" + urllib.parse.urlencode({"key": key, **parameters})
        urllib.request.urlopen(urllib.request.Request(url, value, method="PUT"), timeout=60).close()

    def value(self, key: str) -> bytes | None:
        try:
            with urllib.request.urlopen(f"{self.url}/v1/kv/{urllib.parse.quote(key)}", timeout=60) as response:
                return bytes(response.read())
        except urllib.error.HTTPError as error:
            assert error.code == 404, error
            return None

    def open(self, fragment: str, size: str = "desktop") -> None:
        self.browser.open("about:blank", SIZES[size])
        self.browser.open(f"{self.url}/browse#{fragment}", SIZES[size])

    def press(self, selector: str, keys: str) -> None:
        """Types into an element, once it is shown. The checks use no mouse."""

        def attempt() -> bool:
            (element,) = self.browser.request("POST", "/element", {"using": "css selector", "value": selector}).values()
            self.browser.request("POST", f"/element/{element}/value", {"text": keys})
            return True

        wait_for(selector, attempt)

    def expect(self, expression: str, expected: object) -> None:
        wait_for(f"{expression} == {expected!r}", lambda: self.browser.run(expression) == expected)

    def expect_names(self, names: list[str]) -> None:
        self.expect("[...document.querySelectorAll('#entries a')].map(a => a.textContent)", names)

    def answer(self, question: str) -> None:
        wait_for(question, lambda: question in self.browser.request("GET", "/alert/text"))
        self.browser.request("POST", "/alert/accept", {})

    @contextlib.contextmanager
    def locking(self, name: str, owners: list[str], *options: str) -> Iterator[list[subprocess.Popen[bytes]]]:
        """Starts a `quorate lock` for each owner, in this order. Each holds its lock until its input ends."""

        def count() -> int:
            keys = json.loads(get(f"{self.url}/v1/kv?" + urllib.parse.urlencode({"prefix": f"{{{name}}}//"})))["keys"]
            return len({key["value"] for key in keys})

        processes = []
        try:
            for owner in owners:
                command = [self.cluster.binary, "lock", name, "--owner", owner, "--ttl", "1m", *options]
                command += ["--endpoints", self.cluster.endpoints, "--", "cat"]
                processes.append(subprocess.Popen(command, stdin=subprocess.PIPE, stderr=subprocess.DEVNULL))
                wait_for(owner, lambda: count() == len(processes))
            yield processes
        finally:
            for process in reversed(processes):
                process.terminate()
                process.wait()

    def save(self, more: str) -> None:
        self.press("#value", more + CONTROL + ENTER)
        self.expect("$('message').textContent", "Saved.")

    def picture(self, name: str) -> None:
        assert self.browser.run("document.documentElement.scrollWidth - innerWidth") <= 0, f"{name} is too wide"
        scrolls = "[...document.querySelectorAll('section')].some(it => it.scrollWidth > it.clientWidth)"
        assert not self.browser.run(scrolls), f"a section of {name} is too wide"
        self.browser.save_screenshot(self.screenshots / f"{name}.png")


def check_manual(stage: Stage) -> None:
    """In the output of a command, `...` stands for any text."""
    page = (ROOT / "docs/http.md").read_text() + (ROOT / "docs/reference/http.md").read_text()
    environment = {**os.environ, "N": stage.url, "QUORATE_ENDPOINTS": stage.cluster.endpoints}

    def shell(command: str) -> str:
        script = f'quorate() {{ "{stage.cluster.binary}" "$@"; }}\n{command}'
        return subprocess.check_output(["sh", "-c", script], env=environment, stderr=subprocess.DEVNULL, text=True)

    steps = "".join(re.findall(r"```console(.*?)\n```", page, re.DOTALL)).replace("\n>", "").split("\n$ ")[1:]
    assert len(steps) > 5
    for step in steps:
        command, shown = step.split("\n", 1)
        real = shell(command).strip()
        assert re.fullmatch(".*".join(map(re.escape, shown.split("..."))), real), f"{command}\n{real}"
    (command,) = re.findall(r"^curl .*", (ROOT / "README.md").read_text(), re.MULTILINE)
    shell(command.replace("http://127.0.0.1:7201", stage.url))
    assert stage.value("motd") == b"Back at noon"
    function = "".join(re.findall(r"```js\n(.*?)```", page, re.DOTALL))
    stage.open("")
    calls = f"(async N => {{ {function} return Promise.all([1, 2, 3, 4].map(() => increment('a b/..'))); }})(origin)"
    assert sorted(stage.browser.run(calls)) == [1, 2, 3, 4]
    # Only its renewals keep the lock for longer than its time to live.
    slow = "async headers => { await sleep(11000); return call('PUT', 'kv/slow', {headers}); }"
    assert stage.browser.run(f"(async N => {{ {function} return withLock('l', {slow}); }})(origin)") == {"version": 1}
    nested = "withLock('l', () => withLock('l', () => 'both', 500).catch(error => error.status))"
    assert stage.browser.run(f"(async N => {{ {function} return {nested}; }})(origin)") == 423
    # The first attempt gets no answer, as from a node that hangs.
    hang = "url.endsWith('hung') && !n++ ? new Promise((_, fail) => signal.onabort = fail)"
    flaky = f"let n = 0; const fetch = (url, {{signal, ...rest}}) => {hang} : window.fetch(url, rest);"
    put = "call('PUT', 'kv/hung', {timeout: 100})"
    assert stage.browser.run(f"(async N => {{ {flaky} {function} return {put}; }})(origin)") == {"version": 1}


def check_many_keys(stage: Stage) -> None:
    lines = "".join(json.dumps({"key": f"app/{n:06}", "value": "v"}) + "\n" for n in range(100_000))
    stage.cluster.run("batch", "--no-atomic", input=lines.encode())
    stage.open("")
    stage.press("#entries a[href='#prefix=config/']", ENTER)
    stage.expect_names(["color"])
    stage.put("config/db/host", b"10.0.0.7")
    stage.put("config/motd", b"Back at noon", ttl="1h")
    stage.put("config/limits", json.dumps({"requests": 500, "regions": ["eu-west", "us-east"] * 20}).encode())
    stage.expect_names(["db/", "color", "limits", "motd"])
    # Sizes are measured when a folder is opened.
    with stage.locking("config/migration", ["deploy@web-1", "deploy@web-2", "deploy@web-3"]):
        stage.open("")
        stage.browser.open(f"{stage.url}/browse#prefix=config/", (860, 380))
        stage.expect("[0, 3].map(row => $('entries').rows[row].cells[2].textContent)", ["150 B, 1 key", "151 B"])
        stage.picture("browse")
    stage.open("prefix=app/")
    stage.press("#next", ENTER)
    stage.expect_names([f"{n:06}" for n in range(100, 200)])
    stage.press("#prefix", "087654" + ENTER)
    stage.expect_names(["087654"])
    stage.expect("$('searched').textContent", "Found 0 keys among only the first 50,000.")
    stage.open("prefix=app/")
    stage.press("#prefix", "87654" + ENTER)
    stage.expect("$('searched').textContent", "Found 0 keys among only the first 50,000.")
    stage.press("#further", ENTER)
    stage.expect("$('searched').textContent", "Found 1 key among all 100,000.")
    stage.press("#matches a", ENTER)
    stage.save(" edited")
    assert stage.value("app/087654") == b"v edited"
    stage.press("#delete", ENTER)
    stage.browser.request("POST", "/alert/accept", {})
    wait_for("the deletion", lambda: stage.value("app/087654") is None)
    stage.expect("$('message').textContent", "Deleted app/087654. Restore it from its history")
    stage.press("#new", ENTER)
    stage.press("#name", r"\\srv\share" + TAB + "é" + CONTROL + ENTER)
    wait_for("the new key", lambda: stage.value(r"app/\\srv\share") == "é".encode())


def check_many_deleted_keys(stage: Stage) -> None:
    """Deletes and restores the folder of `check_many_keys`."""
    stage.put("app/087654", b"v")
    stage.cluster.run("del", "--prefix", "app/0")
    stage.open("prefix=app/")
    stage.press("#switch", ENTER)
    stage.expect("$('count').textContent", "100,000 deleted keys can be restored")
    assert stage.browser.run("$('deletions').rows.length") < 30
    stage.picture("deleted-many")
    stage.put("app/000007", b"later")
    stage.press("#deletions button", ENTER)
    stage.answer("Restore 100,000 keys in app/, deleted by 127.0.0.1")
    stage.expect("$('message').textContent.split('.')[0]", "Restored 99,999 of 100,000 keys")
    stage.expect("$('count').textContent", "0 deleted keys can be restored")
    assert (stage.value("app/000007"), stage.value("app/099999")) == (b"later", b"v")
    assert stage.cluster.run("range", "--prefix", "app/0", "--count").stdout == b"100000\n"


def check_deleted_keys(stage: Stage) -> None:
    markup = "<img src=x onerror=alert(1)>"
    stage.put(f"shop/{markup}", b"\0\xffsecret", ttl="1h")
    stage.put("shop/expired", b"v", ttl="1ms")
    for name in ["banner", "db/host", "db/password", "prices/eu", "prices/us", "theme"]:
        stage.put(f"shop/{name}", b"secret")
    wait_for("the expiry", lambda: stage.value("shop/expired") is None)
    stage.open("prefix=shop/")
    stage.press("#prefix", "PRICES" + ENTER)
    stage.expect("[...$('matches').querySelectorAll('a')].map(a => a.textContent)", ["prices/eu", "prices/us"])
    stage.picture("find-desktop")
    stage.open("prefix=shop/<IMG&in=shop/", "phone")
    stage.expect("[$('matches').textContent, document.images.length]", [markup, 0])
    stage.picture("find-phone")
    stage.open("prefix=shop/", "phone")
    stage.press("#purge", ENTER)
    stage.answer("Delete 7 keys")
    stage.expect("$('message').className", "good")
    stage.picture("after-delete")
    stage.press("#message a", ENTER)
    stage.expect("$('count').textContent", "7 deleted keys can be restored")
    for size in SIZES:
        stage.open("prefix=shop/&deleted=true", size)
        stage.expect("$('remarks').textContent", "Left out: 1 key that expired, or would have by now. ")
        assert stage.browser.run("[$('deletions').querySelector('a').textContent, document.images.length]") == [
            markup,
            0,
        ]
        assert "secret" not in stage.browser.run("$('deleted').innerHTML")
        stage.picture(f"deleted-{size}")
    stage.press("#deletions .member button", ENTER)
    stage.answer(f"Restore shop/{markup}")
    stage.expect("$('count').textContent", "6 deleted keys can be restored")
    assert stage.value(f"shop/{markup}") == b"\0\xffsecret"
    assert json.loads(stage.cluster.run("get", f"shop/{markup}", "--json").stdout)["lifetime"]["ttl_ms"] < 3_600_000

    # One shard forgets its part of the deletion.
    change = json.loads(stage.cluster.run("history", "shop/theme", "--limit", "1", "--json").stdout)
    stage.cluster.run("compact", str(change["revision"]), "--shard", str(change["shard"]))
    stage.open("prefix=shop/&deleted=true", "phone")
    stage.expect("$('deletions').textContent.includes('may have lost a part of this deletion')", True)
    stage.picture("deleted-part")
    stage.open("key=shop/theme")
    stage.expect("$('reach').textContent.split(':')[0]", "Earlier changes may be missing")


def check_saving(stage: Stage) -> None:
    """Saving changes only what the user has changed."""
    for value in [b"a\r\nb\r\n", b"a\r\nb\nc\r", b"\xef\xbb\xbf\n a\\x41\n", bytes(range(256)), b"long " * 2000]:
        stage.put("file", value, ttl="1h")
        stage.open("key=file", "phone")
        stage.save("!")
        assert stage.value("file") == value + b"!", value
        assert "ttl_ms" in json.loads(stage.cluster.run("get", "file", "--json").stdout)["lifetime"]


def check_lifetimes_and_folders(stage: Stage) -> None:
    for key in ["old/a", "old/b/c", "older"]:
        stage.put(key, b"v")
    stage.open("key=old/a", "phone")
    for typed, shown in [("2h", "in 1 h 59 min"), ("never", "never")]:
        stage.press("#lifetime", typed + CONTROL + ENTER)
        stage.expect("[$('message').textContent, $('facts').textContent.split('expires ')[1]]", ["Saved.", shown])
    stage.picture("lifetime")
    stage.press("#value", "x")
    stage.expect("$('message').textContent", "")
    stage.save("")
    stage.open("prefix=old/")
    stage.press("#purge", ENTER)
    stage.answer("Delete 2 keys in old/")
    stage.expect("$('message').firstChild?.textContent", "Deleted 2 keys. ")
    assert (stage.value("old/b/c"), stage.value("older")) == (None, b"v")


def check_values(stage: Stage) -> None:
    """The list shows the start of each value as text, reads no more than that, and leaves a phone room for names."""
    markup = "<img src=x onerror=alert(1)>"
    name = "a-name-of-thirty-characters-xx"
    with urllib.request.urlopen(f"{stage.url}/v1/leases?ttl=1h&key=shown/{name}", b"", timeout=60) as response:
        stage.put(f"shown/{name}", f"{markup}\n".encode(), lease=json.load(response)["lease"])
    stage.put("shown/binary", b"\0\xff")
    for n in range(5):
        stage.put(f"shown/large-{n}", b"x" * 1_000_000)

    def bytes_read() -> float:
        metrics = "".join(get(f"http://{web}/metrics") for web in stage.cluster.web)
        return sum(map(float, re.findall(r'^quorate_user_bytes_total\{.*"read".*\} (.*)', metrics, re.MULTILINE)))

    stage.open("key=shown/binary")
    before = bytes_read()
    for size in SIZES:
        stage.open("prefix=shown/", size)
        starts = [markup + r"\n", r"\x00\xff", *["x" * 120 + "…"] * 5]
        stage.expect("[...$('entries').rows].map(row => row.cells[1].textContent)", starts)
        stage.expect("$('entries').rows[0].cells[2].textContent !== ''", True)
        assert stage.browser.run("document.images.length") == 0
        assert stage.browser.run("$('entries').querySelector('a').offsetHeight") < 30, "the name is wrapped"
        stage.picture(f"values-{size}")
    assert 0 < bytes_read() - before < 1_000_000


def check_locks(stage: Stage) -> None:
    markup = "<b>a</b>"
    stage.put("{work/report}/newest", b"7")
    cells = "[...$('queues').rows].map(row => [...row.querySelectorAll('.name, .pill')].map(it => it.textContent))"
    with (
        stage.locking("work/report", [markup, "b", "c"]) as report,
        stage.locking("work/builds", ["x", "y", "z"], "--limit", "2") as builds,
    ):
        for size in SIZES:
            stage.open("prefix=work/", size)
            stage.expect(cells, [["builds", "2 of 2 locked", "x", "y", "z"], ["report", "locked", markup, "b", "c"]])
            stage.expect("[...$('queues').rows].map(row => row.cells[2].querySelectorAll('a').length)", [1, 2])
            stage.picture(f"locks-{size}")
        stage.open("prefix=%7bwork/")
        stage.press("#purge", ENTER)
        stage.answer("Delete 1 key in {work/ and its subfolders, in the cluster demo? Its locks stay.")
        stage.expect("$('message').firstChild?.textContent", "Deleted 1 key. ")
        stage.open("")
        names = f"{cells}.map(row => row[0]).filter(name => name.startsWith('work/'))"
        stage.expect(names, ["work/builds", "work/report"])
        assert not stage.browser.run("$('entries').textContent.includes('{work')")
        # An exit code of 0 says that the lock was held to the end.
        for holder in (report[0], builds[0]):
            holder.communicate()
            assert holder.returncode == 0
        stage.open("prefix=work/")
        stage.expect(cells, [["builds", "2 of 2 locked", "y", "z"], ["report", "locked", "b", "c"]])


def check_history(stage: Stage) -> None:
    """A deleted key shows its past, and gets a value back."""
    stage.put("past", b"<b>first</b>\r\n\xff", ttl="1h")
    stage.put("past", b"second")
    stage.open("key=past", "phone")
    stage.press("#delete", ENTER)
    stage.answer("Delete past?")
    stage.press("#message a", ENTER)
    rows = "[...$('changes').rows].map(row => [...row.cells].slice(1, 3).map(cell => cell.textContent))"
    first = ["127.0.0.1", "<b>first</b>\\x0d\\n\\xff"]
    stage.expect(rows + ".map(row => row[1])", ["deleted", "6 B, hidden", "15 B, hidden"])
    assert "second" not in stage.browser.run("document.querySelector('main').innerHTML")
    stage.picture("history-hidden")
    stage.press("#reveal", ENTER)
    stage.expect(rows, [["127.0.0.1", "deleted"], ["127.0.0.1", "second"], first])
    stage.picture("history")
    stage.press("#changes tr:nth-child(3) button", ENTER)
    stage.answer("Restore this value of past")
    stage.expect(rows + "[0]", first)
    assert stage.value("past") == b"<b>first</b>\r\n\xff"
    assert json.loads(stage.cluster.run("get", "past", "--json").stdout)["lifetime"]["ttl_ms"] < 3_600_000


def check_differences(stage: Stage) -> None:
    """Long values show where they differ, and the author has room."""
    settings = {f"option_{n}": "on" for n in range(40)}
    for change in [{}, {"option_30": "<b>off</b>"}, {"option_3": "auto", "option_38": "off"}]:
        settings |= change
        stage.put("settings.json", json.dumps(settings).encode())
    marked = "[...$('changes').rows].map(row => [...row.querySelectorAll('del, ins')].map(it => it.textContent))"
    for size in SIZES:
        stage.open("key=settings.json", size)
        stage.press("#reveal", ENTER)
        stage.expect(marked, [["on", "auto", "on", "off"], ["on", "<b>off</b>"], []])
        assert stage.browser.run("$('changes').querySelector('.by').offsetHeight") < 30, "the author is wrapped"
        stage.picture(f"differences-{size}")
    stage.press("#changes summary", ENTER)
    stage.expect("$('changes').querySelector('pre').textContent", json.dumps(settings))
    # Whatever differs, something is marked.
    pairs = [("", "a"), ("a", ""), ("a\r\n", "a\n"), ("x" * 5000, "x" * 2500 + "y" + "x" * 2499), ("a " * 900, "b,")]
    for old, new in pairs:
        assert stage.browser.run(f"difference({json.dumps(old)}, {json.dumps(new)}).querySelector('del, ins') !== null")


def check_idle_tabs(stage: Stage) -> None:
    stage.open("prefix=config/")
    # The page lists a folder, measures it, and lists it again. It has loaded when the rows have their sizes.
    stage.expect("$('entries').rows[0]?.cells[2].textContent.length > 0", True)
    record = "window.calls = []; const send = fetch; fetch = (...all) => (calls.push(all[0]), send(...all));"
    idle = f"new Promise(done => {{ activeAt -= 600000; {record} setTimeout(() => done(calls), 3500); }})"
    calls = stage.browser.run(idle)
    assert calls == [], calls
    # A key press ends the pause, which would otherwise last a minute.
    stage.press("#prefix", TAB)
    stage.expect("performance.now() - activeAt < 600000 && calls.length > 0", True)
    # A browser has six connections to a host.
    stage.open("key=config/replicas")
    stage.browser.run("(window.tabs = Array.from({length: 6}, () => open('./')), null)")
    stage.expect("tabs.every(tab => tab.document.readyState === 'complete' && tab.document.title)", True)
    stage.browser.request("POST", "/window", {"handle": stage.browser.request("GET", "/window")})
    stage.save("0")
    stage.browser.run("tabs.forEach(tab => tab.close())")


def check_proxy(stage: Stage) -> None:
    cluster = stage.cluster
    plain = f"127.0.0.1:{cluster.launcher.port()}"
    below_a_path = f"server {{ listen {plain}; location /staging/ {{ proxy_pass {stage.url}/; }} }}"
    port = start_nginx(cluster.launcher, cluster.web, below_a_path)
    stage.browser.open(f"http://{plain}/staging/", SIZES["desktop"])
    stage.expect("$('live').textContent", "live")
    stage.press("#browse", ENTER)
    stage.press("#entries a[href='#key=ready']", ENTER)
    stage.save("!")
    stage.expect("document.querySelector('h1').textContent", "Keys of demo")
    assert stage.value("ready") == b"yes!"

    stage.browser.open(f"http://127.0.0.1:{port}/health/live", SIZES["desktop"])
    handlers = "{onmessage: event => seen.push(JSON.parse(event.data).type), onerror: () => seen.push('closed')}"
    stage.browser.run(f"(window.seen = [], Object.assign(new EventSource('/v1/watch?key=ready'), {handlers}), null)")
    stage.expect("seen[0]", "progress")
    for node in cluster.NODES:
        cluster.kill(node)
    stage.expect("seen.filter(type => type === 'closed').length > 1", True)
    for node in cluster.NODES:
        cluster.restart(node)
    cluster.run("put", "ready", "again")
    stage.expect("seen.includes('put')", True)
    wait_for("readiness", lambda: all(get(f"http://{web}/health/ready") for web in cluster.web))


def check_limited_user(stage: Stage) -> None:
    for command in [
        "put teams/a/x 1",
        "user add root --admin --password",
        "user add bob --password",
        "role add a",
        "role grant a readwrite teams/a/ --prefix",
        "role grant a read motd",
        "user grant bob a",
        "user logins on",
    ]:
        stage.cluster.run(*command.split(), input=b"example\n")
    stage.browser.errors()
    stage.browser.open(f"http://bob:example@{stage.cluster.web[0]}/browse", SIZES["desktop"])
    stage.expect_names(["teams/a/", "motd"])
    stage.expect("[$('user').textContent, $('trouble').textContent]", ["user bob", ""])
    stage.press("#entries a", ENTER)
    stage.expect_names(["x"])
    stage.press("#switch", ENTER)
    stage.expect("$('count').textContent", "0 deleted keys can be restored")
    stage.press("#crumbs a", ENTER)
    stage.expect_names(["teams/a/", "motd"])
    stage.press("#prefix", "X" + ENTER)
    stage.expect("[$('matches').textContent, $('trouble').textContent]", ["teams/a/x", ""])
    stage.browser.run("location.hash = 'prefix=config/'")
    stage.expect("$('trouble').textContent", "The user bob may not read these keys.")
    refusals = [line for line in stage.browser.errors() if "status of 403" in line["message"]]
    assert not refusals, refusals


def check_conflict(stage: Stage) -> None:
    browser = stage.browser
    stage.put("config/plan", b"base")
    stage.open("key=config/plan", "phone")
    stage.press("#value", " mine")
    first = browser.request("GET", "/window")
    browser.request("POST", "/window", browser.request("POST", "/window/new", {}))
    stage.open("key=config/plan")
    stage.save(" theirs")
    browser.request("DELETE", "/window")
    browser.request("POST", "/window", {"handle": first})
    stage.press("#save", ENTER)
    stage.expect("$('message').className", "warn")
    stage.expect("[$('value').value, $('theirs').innerText, $('conflict').hidden]", ["base mine", "base theirs", False])
    assert stage.value("config/plan") == b"base theirs"
    stage.picture("conflict")
    stage.press("#overwrite", ENTER)
    stage.expect("$('message').textContent", "Saved.")
    assert stage.value("config/plan") == b"base mine"


def check_markup(stage: Stage) -> None:
    markup = "<img src=x onerror=alert(1)>"
    for name in [f"{markup}/k", markup, "a b", "a b ", "a  b", r"a b\x20"]:
        stage.put(f"odd/{name}", f"</textarea>{markup}".encode())
    stage.open("prefix=odd/", "phone")
    stage.expect_names([f"{markup}/", markup, r"a\x20\x20b", "a b", r"a b\x20", r"a b\x5cx20"])
    stage.picture("markup")
    stage.press("#entries a", ENTER)
    stage.expect_names(["k"])
    stage.press("#entries a", ENTER)
    stage.expect("[$('value').value, document.images.length]", [f"</textarea>{markup}", 0])


def check_other_origin(stage: Stage) -> None:
    """The probe of another node is a page of another origin, without a policy that would stop its requests."""
    stage.put("private", b"window.leak = 1")
    stage.browser.open(f"http://{stage.cluster.web[1]}/health/live", SIZES["desktop"])
    body = json.dumps({"then": [{"delete": {"key": "private"}}]})

    def fetch(path: str, **options: object) -> Any:
        return stage.browser.run(f"fetch('{stage.url}{path}', {json.dumps(options)}).then(it => it.type, () => null)")

    assert fetch("/health/live", mode="no-cors") == "opaque"
    for method in ["GET", "PUT", "DELETE"]:
        assert fetch("/v1/kv/private", method=method) is None
    assert fetch("/v1/txn", method="POST", body=body, mode="no-cors") is None
    assert fetch("/v1/txn", method="POST", body=body, headers={"Content-Type": "application/json"}) is None
    attributes = f"{{src: '{stage.url}/v1/kv/private', onload: done, onerror: done}}"
    load = f"new Promise(done => document.body.append(Object.assign(document.createElement('script'), {attributes})))"
    assert stage.browser.run(f"{load}.then(() => 'leak' in window)") is False
    assert stage.value("private") == b"window.leak = 1"


def check_stalled_watches(stage: Stage) -> None:
    """A thousand watches would get 6 GB, and read nothing."""

    def memory_mib() -> int:
        status = Path(f"/proc/{stage.cluster.processes[1].pid}/status").read_text()
        return int(status.split("VmHWM:")[1].split()[0]) // 1024

    resource.setrlimit(resource.RLIMIT_NOFILE, (4096, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
    before = memory_mib()
    with contextlib.ExitStack() as stack:
        for _ in range(1000):
            watch = stack.enter_context(socket.socket())
            watch.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
            # The node's kernel sizes its buffer by the segments, which are huge on loopback.
            watch.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 1400)
            watch.connect(("127.0.0.1", stage.cluster.web_port))
            watch.sendall(b"GET /v1/watch?prefix=big/ HTTP/1.1\r\nHost: localhost\r\n\r\n")
            assert watch.recv(12) == b"HTTP/1.1 200"
        for n in range(30):
            stage.put(f"big/{n}", b"x" * (10_000 if n < 24 else 1_000_000))
            assert get(f"{stage.url}/health/live")
        wait_for("readiness", lambda: get(f"{stage.url}/health/ready"))
        growth = memory_mib() - before
    print(f"1,000 stalled watches took {growth} MiB")
    assert growth < 300


def check_description(stage: Stage) -> None:
    """A watch never ends, so the tests in tests/cluster check it."""
    parts = ["status_code", "content_type", "response_headers", "response_schema"]
    checks = ",".join(["not_a_server_error", *(f"{part}_conformance" for part in parts)])
    command = ["schemathesis", "run", f"{stage.url}/v1/openapi.json", "--url", stage.url, "--checks", checks]
    command += ["--exclude-path", "/v1/watch", "--phases", "examples,coverage,fuzzing", "--request-timeout", "60"]
    command += ["--max-examples", os.environ.get("QUORATE_EXAMPLES", "40")]
    command += ["--seed", os.environ.get("QUORATE_FIRST_SEED", "0")]
    subprocess.run(command, cwd=stage.cluster.launcher.directory, check=True)


def main() -> None:
    with contextlib.ExitStack() as stack:
        launcher = stack.enter_context(temporary_launcher())
        cluster = Cluster(launcher, Path(sys.argv[1]).resolve(), shards=4, api="write")
        browser = Browser(launcher.port())
        stack.callback(browser.stop)
        stage = Stage(cluster, browser, Path(sys.argv[2] if len(sys.argv) > 2 else launcher.directory))
        checks = [check_manual, check_many_keys, check_saving, check_conflict, check_markup, check_other_origin]
        checks += [check_values, check_locks, check_lifetimes_and_folders, check_history, check_differences]
        checks += [check_deleted_keys, check_many_deleted_keys, check_idle_tabs, check_stalled_watches, check_proxy]
        for check in [*checks, check_description, check_limited_user]:
            check(stage)
            print(check.__name__, "passed", flush=True)


if __name__ == "__main__":
    main()
