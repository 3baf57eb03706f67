#!/usr/bin/env python3
"""Tests the status page in Chromium and the metrics, alerts and dashboard in Prometheus.

Needs the Debian packages chromium, chromium-driver and prometheus, and a binary:

    cargo build --release && python3 tests/web.py [BINARY] [SCREENSHOT_DIRECTORY]
"""

import base64
import functools
import json
import os
import pathlib
import re
import subprocess
import sys
import time
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Callable
from typing import Any

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parent / "common"))

from launcher import Launcher, Nodes, temporary_launcher

ROOT = pathlib.Path(__file__).resolve().parent.parent
SIZES = {"desktop": (1280, 900), "phone": (390, 844)}


def get(url):
    with urllib.request.urlopen(url, timeout=5) as response:
        return response.read().decode()


def wait_for(what, check, seconds=60):
    """Waits until `check` returns a true value. Returns the value and the seconds that it took."""
    start = time.monotonic()
    while True:
        try:
            value = check()
        except (OSError, urllib.error.URLError, RuntimeError) as error:
            value, problem = None, error
        else:
            problem = "timed out"
        took = time.monotonic() - start
        if value:
            return value, took
        assert took < seconds, f"{what}: {problem}"
        time.sleep(0.02)


class Cluster(Nodes):
    """Three nodes. Node N serves HTTP at 127.0.0.N."""

    def __init__(self, launcher: Launcher, binary: pathlib.Path, shards: int = 1, api: str = "off") -> None:
        self.web_port = launcher.port()
        self.web = [f"127.0.0.{node}:{self.web_port}" for node in self.NODES]
        settings = "[chaos]\nenabled = true\n[mapreduce]\nenabled = true\n"
        settings += f'[http]\naddress = "127.0.0.{{id}}:{self.web_port}"\napi = "{api}"\n'
        super().__init__(launcher, binary, "demo", settings, shards=shards)
        self.run("put", "ready", "yes")
        wait_for("all nodes answer", lambda: all(get(f"http://{web}/health/ready") for web in self.web))

    def run(self, *args, **options):
        environment = {**os.environ, "QUORATE_ENDPOINTS": self.endpoints}
        command = [self.binary, *args, "--timeout", "20s"]
        return subprocess.run(command, env=environment, check=True, capture_output=True, **options)


class Browser:
    """Chromium, controlled through the WebDriver protocol."""

    def __init__(self, port: int) -> None:
        self.driver = subprocess.Popen(["chromedriver", f"--port={port}"], stdout=subprocess.DEVNULL)
        self.url = f"http://127.0.0.1:{port}"
        wait_for("chromedriver starts", lambda: get(self.url + "/status"))
        arguments = ["--headless=new", "--no-sandbox", "--disable-gpu", "--hide-scrollbars"]
        # The browser must connect to nothing but the nodes.
        arguments += ["--disable-background-networking", "--disable-component-update", "--disable-quic"]
        arguments += ["--no-proxy-server", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.*"]
        capabilities = {"goog:chromeOptions": {"args": arguments}, "goog:loggingPrefs": {"browser": "ALL"}}
        session = self.request("POST", "/session", {"capabilities": {"alwaysMatch": capabilities}})
        self.url += "/session/" + session["sessionId"]

    def request(self, method, path, body=None):
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(self.url + path, data, {"Content-Type": "application/json"}, method=method)
        with urllib.request.urlopen(request, timeout=60) as response:
            return json.load(response)["value"]

    def open(self, url, size):
        width, height = size
        metrics = {"width": width, "height": height, "deviceScaleFactor": 1, "mobile": width < 600}
        self.request("POST", "/goog/cdp/execute", {"cmd": "Emulation.setDeviceMetricsOverride", "params": metrics})
        self.request("POST", "/url", {"url": url})

    def run(self, script):
        return self.request("POST", "/execute/sync", {"script": "return " + script, "args": []})

    def errors(self):
        return [line for line in self.request("POST", "/se/log", {"type": "browser"}) if line["level"] == "SEVERE"]

    def save_screenshot(self, path):
        width, height = self.run("[innerWidth, Math.min(document.documentElement.scrollHeight, 2400)]")
        clip = {"x": 0, "y": 0, "width": width, "height": height, "scale": 1}
        command = {"cmd": "Page.captureScreenshot", "params": {"captureBeyondViewport": True, "clip": clip}}
        path.write_bytes(base64.b64decode(self.request("POST", "/goog/cdp/execute", command)["data"]))

    def stop(self):
        try:
            self.request("DELETE", "")
        finally:
            self.driver.kill()


def check_traffic(cluster: Cluster) -> None:
    """Every node counts the requests of the whole cluster, although only the leader executes them."""

    def is_busy(web: str) -> bool:
        samples = json.loads(get(f"http://{web}/traffic"))["samples"]
        return any(min(sample["reads"]["per_second"], sample["writes"]["per_second"]) > 5 for sample in samples)

    cluster.run("bench", "mixed", "--seconds", "6", "--clients", "2", "--keys", "10", "--warmup", "0")
    wait_for("all nodes show the load", lambda: all(is_busy(web) for web in cluster.web))


def check_outage(cluster: Cluster, browser: Browser, screenshots: pathlib.Path) -> None:
    """Without a majority, the page shows failures and unknown values. It also shows the integrity of a node."""

    def shows(*texts: str) -> bool:
        page = browser.run("document.body.innerText")
        return all(text in page for text in texts)

    wait_for("the page shows the margin", lambda: shows("tolerated failures: 1", "Last scrub"))
    for node in (2, 3):
        cluster.kill(node)
    wait_for("the page shows the outage", lambda: shows("not ready", "number of keys unknown", "tolerated failures: 0"))
    assert not shows("Moves in progress")
    gaps = ["The locks of s1 are missing", "The actors of n2, n3 are missing", "The clients of n2, n3 are missing"]
    wait_for("the page says what it lacks", lambda: shows(*gaps, "The jobs are missing", "at only 1 of 3 nodes"))
    put = [cluster.binary, "put", "k", "v", "--timeout", "3s", "--endpoints", cluster.native[1]]
    assert subprocess.run(put, capture_output=True, check=False).returncode != 0
    wait_for("a line of failures", lambda: browser.run("document.querySelector('path.failures').getBBox().height"))
    browser.save_screenshot(screenshots / "outage.png")
    for node in (2, 3):
        cluster.restart(node)
    wait_for("the cluster is healthy again", lambda: shows("healthy", "tolerated failures: 1"))
    node_json = json.loads(get(f"http://{cluster.web[0]}/status"))["nodes"][0]
    node_json["integrity"].update(alarms={"corrupt": "a"}, healing="b", damage="c", last_scrub_unix_ms=1)
    card = browser.run(f"nodeCard({json.dumps({**node_json, 'refilled_permille': 250})}).textContent")
    assert all(text in card for text in ("healing", "25 %", "not repaired", "corrupt", " ago")), card


def backup_alert_test() -> dict[str, Any]:
    """The newest report of each cluster counts, and a cluster without a backup has no alert. The time begins at 0."""
    metric = "quorate_backup_verified_timestamp_seconds"
    values = {
        f'{metric}{{cluster="stopped",instance="1"}}': -27 * 3600,
        f'{metric}{{cluster="daily",instance="1"}}': -24 * 3600,
        f'{metric}{{cluster="daily",instance="2"}}': -48 * 3600,
        'quorate_ready{cluster="never"}': 1,
    }
    firing = [{"labels": '{alertname="QuorateBackupTooOld",cluster="stopped"}', "value": 1}]
    query = {"expr": "sum by (alertname, cluster) (ALERTS)", "eval_time": "25m", "exp_samples": firing}
    series = [{"series": name, "values": f"{value}x30"} for name, value in values.items()]
    return {"interval": "1m", "input_series": series, "promql_expr_test": [query]}


def archive_alert_test() -> dict[str, Any]:
    """The newest report counts, by the clock of the first leader, beyond the interval. The time begins at 0."""
    values = {}

    def add(cluster: str, saved: str, clock: str = "", interval: int = 1, archive: str = "a", node: int = 1) -> None:
        labels = f'cluster="{cluster}",instance="{node}"'
        values[f'quorate_archive_saved_timestamp_seconds{{{labels},archive="{archive}"}}'] = saved
        values[f'quorate_archive_interval_seconds{{{labels},archive="{archive}"}}'] = f"{interval}x30"
        if clock:
            values[f'quorate_clock_timestamp_seconds{{cluster="{cluster}",instance="9"}}'] = clock

    now, fast, slow = "0+60x30", "9000+60x30", "-9000+60x30"
    add("healthy", now, now)
    add("healthy", "1x30", node=2)
    add("healthy-slow-clock", slow, slow)
    add("healthy-long-interval", "1x30", now, interval=3600)
    add("healthy-without-leader", now)
    add("two", now, now)
    add("two", "1x30", archive="b")
    add("fast-clock", "9000x30", fast)
    add("without-leader", "1x30")
    add("no-base", "0x30", "1800000000+60x30", interval=3600)
    add("slow-first-base", "0x8 1800000540+60x21", "1800000000+60x30")
    behind = {"two": "b", "fast-clock": "a", "without-leader": "a", "no-base": "a"}
    firing = [
        {"labels": f'{{alertname="QuorateArchiveIsBehind",cluster="{cluster}",archive="{archive}"}}', "value": 1}
        for cluster, archive in behind.items()
    ]
    expression = 'sum by (alertname, cluster, archive) (max_over_time(ALERTS{alertstate="firing"}[30m]))'
    query = {"expr": expression, "eval_time": "25m", "exp_samples": firing}
    series = [{"series": name, "values": value} for name, value in values.items()]
    return {"interval": "1m", "input_series": series, "promql_expr_test": [query]}


def check_alerts(directory: pathlib.Path, names: set[str]) -> None:
    """Each alert of health fires on the values that it is meant for, and uses metrics that exist."""
    cases = {
        "CannotCommit": {"shard_can_commit": "0x30"},
        "NodeNotReady": {"ready": "0x30", "healing": "0x30"},
        "Alarm": {"alarm": "1x30"},
        "Damaged": {"damaged": "1x30"},
        "DamageFound": {"damage_found_total": "0x30", "heals_total": "0x9 1x20", "uptime_seconds": "0+60x30"},
        "HealingIsSlow": {"ready": "0x30", "healing": "1x30"},
        "NoScrub": {"scrubs_total": "3x30", "uptime_seconds": "200000x30"},
        "SharedLimitNear": {"shared_limit_used_ratio": "0.8x30"},
        "LeaderChanges": {"shard_term": "1+1x30"},
        "RequestsFail": {"request_failures_total": "0+9x30", "request_duration_seconds_count": "5x30"},
    }
    tests = []
    for alert, metrics in cases.items():
        series = [{"series": f"quorate_{name}", "values": values} for name, values in metrics.items()]
        assert {one["series"] for one in series} <= names, alert
        firing = [{"labels": f'{{alertname="Quorate{alert}"}}', "value": 1}]
        query = {"expr": 'sum by (alertname) (ALERTS{alertstate="firing"})', "eval_time": "25m", "exp_samples": firing}
        tests.append({"interval": "1m", "input_series": series, "promql_expr_test": [query]})
    tests.append(backup_alert_test())
    assert "quorate_backup_verified_timestamp_seconds" in names
    tests.append(archive_alert_test())
    assert {one["series"].split("{")[0] for one in tests[-1]["input_series"]} <= names
    file = directory / "alert-tests.yml"
    file.write_text(json.dumps({"rule_files": [str(ROOT / "contrib/alerts.yml")], "tests": tests}))
    result = subprocess.run(["promtool", "test", "rules", file], capture_output=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr


def check_dashboard(cluster: Cluster, query: Callable[[str], list[Any]], names: set[str]) -> int:
    """Each query uses only metrics that exist, and returns numbers. Returns the number of queries."""
    text = (ROOT / "contrib/grafana.json").read_text()
    unknown = set(re.findall(r"quorate_\w+", text)) - names
    assert not unknown, unknown
    queries = [target["expr"] for panel in json.loads(text)["panels"] for target in panel["targets"]]
    for variable, value in {"$job": "quorate", "$cluster": ".*", "$__rate_interval": "1m"}.items():
        queries = [expression.replace(variable, value) for expression in queries]
    # Without requests, there are no latencies.
    cluster.run("put", "ready", "yes")

    def has_numbers(expression: str) -> bool:
        return any(series["value"][1] != "NaN" for series in query(expression))

    for expression in queries:
        wait_for(expression, functools.partial(has_numbers, expression))
    return len(queries)


def check_page(cluster, screenshots):
    browser = Browser(cluster.launcher.port())
    holder = subprocess.Popen(
        [cluster.binary, "lock", "nightly-report", "--", "sleep", "600"],
        env={**os.environ, "QUORATE_ENDPOINTS": cluster.endpoints},
    )
    try:
        for key in range(20):
            cluster.run("put", f"user/{key}", "x" * 300)
        check_traffic(cluster)
        status = json.loads(cluster.run("status", "--json").stdout)
        leaders = [n["node"] for n in status["nodes"] for s in n["status"]["shards"] if s["role"] == "leader"]
        cluster.run("chaos", "panic", "node/shard-1/raft", "--node", str(leaders[0]))
        for name, size in SIZES.items():
            browser.open(f"http://{cluster.web[0]}/", size)
            wait_for("the page shows three nodes", lambda: browser.run("document.querySelectorAll('.node.up').length") == 3)
            wait_for("the page shows the lock", lambda: "nightly-report" in browser.run("document.body.innerText"))
            wait_for("the cluster is healthy", lambda: browser.run("document.getElementById('health').innerText") == "healthy")
            browser.run("document.querySelector('#choice button').click()")
            wait_for("the page shows the actors", lambda: browser.run("document.querySelectorAll('.tree li').length") > 10)
            leases = "[...document.querySelectorAll('#clients tbody tr')].map(row => row.cells[9].textContent)"
            wait_for("the page shows who holds the lease of the lock", lambda: "1" in browser.run(leases))
            lines = "[...document.querySelectorAll('#charts path:not(.failures)')].filter(path => path.getBBox().height).length"
            wait_for("the charts show the load", lambda: browser.run(lines) == 6)
            overflow = browser.run("document.documentElement.scrollWidth - window.innerWidth")
            assert overflow <= 0, f"{name}: the page is {overflow} pixels too wide"
            assert not browser.errors(), browser.errors()
            browser.save_screenshot(screenshots / f"{name}.png")
        browser.open(f"http://{cluster.web[0]}/", SIZES["desktop"])
        wait_for("the page shows three nodes", lambda: browser.run("document.querySelectorAll('.node.up').length") == 3)
        cluster.kill(2)
        down = "document.querySelector('.node.down')?.dataset.node == 2"
        _, took = wait_for("the page shows that n2 is down", lambda: browser.run(down))
        browser.save_screenshot(screenshots / "down.png")
        cluster.restart(2)
        wait_for("n2 is back", lambda: browser.run("document.querySelectorAll('.node.up').length") == 3)
        holder.terminate()
        holder.wait()
        check_outage(cluster, browser, screenshots)
        assert not browser.errors(), browser.errors()
        return took
    finally:
        holder.terminate()
        holder.wait()
        browser.stop()


def check_metrics(cluster, directory):
    cluster.run("backup", f"{directory}/backups/")
    follow = ["backup", f"{directory}/backups/", "--follow", "--endpoints", cluster.endpoints]
    cluster.launcher.start("follower", [cluster.binary, *follow])
    is_saved = re.compile(r"^quorate_archive_saved_timestamp_seconds\S+ [1-9]", re.MULTILINE).search
    wait_for("the archive has a base", lambda: is_saved(get(f"http://{cluster.web[0]}/metrics")))
    metrics = get(f"http://{cluster.web[0]}/metrics")
    result = subprocess.run(["promtool", "check", "metrics"], input=metrics.encode(), capture_output=True)
    assert result.returncode == 0 and not result.stderr, result.stderr.decode()
    rules = subprocess.run(["promtool", "check", "rules", ROOT / "contrib/alerts.yml"], capture_output=True)
    assert rules.returncode == 0, rules.stdout + rules.stderr
    config = directory / "prometheus.yml"
    targets = json.dumps(cluster.web)
    config.write_text(
        "global: {scrape_interval: 1s, evaluation_interval: 1s}\n"
        f"rule_files: [{ROOT / 'contrib/alerts.yml'}]\n"
        f"scrape_configs: [{{job_name: quorate, static_configs: [{{targets: {targets}}}]}}]\n"
    )
    port = cluster.launcher.port()
    command = ["prometheus", f"--config.file={config}", f"--storage.tsdb.path={directory / 'tsdb'}"]
    with open(directory / "prometheus.log", "w") as log:
        prometheus = subprocess.Popen([*command, f"--web.listen-address=127.0.0.1:{port}"], stderr=log)
    try:
        def query(text):
            answer = json.loads(get(f"http://127.0.0.1:{port}/api/v1/query?query={urllib.parse.quote(text)}"))
            return answer["data"]["result"]

        def scraped():
            targets = json.loads(get(f"http://127.0.0.1:{port}/api/v1/targets"))["data"]["activeTargets"]
            return len(targets) == 3 and all(t["health"] == "up" and not t["lastError"] for t in targets)

        wait_for("Prometheus scrapes all nodes", scraped)
        wait_for("there is one leader", lambda: query("sum(quorate_shard_leader)")[0]["value"][1] == "1")
        time.sleep(5)
        assert scraped()
        rules = json.loads(get(f"http://127.0.0.1:{port}/api/v1/rules"))["data"]["groups"]
        rules = [rule for group in rules for rule in group["rules"]]
        bad = [rule["name"] for rule in rules if rule["health"] != "ok" or rule["state"] == "firing"]
        assert rules and not bad, bad
        lines = "".join(get(f"http://{web}/metrics") for web in cluster.web).splitlines()
        names = {line.split("{")[0].split(" ")[0] for line in lines if not line.startswith("#")}
        check_alerts(directory, names)
        queries = check_dashboard(cluster, query, names)
        log = (directory / "prometheus.log").read_text()
        assert "level=warn" not in log and "level=error" not in log, log
        return len(names), len(rules), queries
    finally:
        prometheus.terminate()
        prometheus.wait()


def main():
    binary = pathlib.Path(sys.argv[1] if len(sys.argv) > 1 else ROOT / "target/release/quorate").resolve()
    with temporary_launcher() as launcher:
        screenshots = pathlib.Path(sys.argv[2]) if len(sys.argv) > 2 else launcher.directory
        cluster = Cluster(launcher, binary)
        print("page: showed a killed node after %.2f s" % check_page(cluster, screenshots))
        print("metrics: %d names, %d alerts, %d queries of the dashboard" % check_metrics(cluster, launcher.directory))


if __name__ == "__main__":
    main()
