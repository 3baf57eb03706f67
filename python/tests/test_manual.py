"""The examples of the manual and of the README."""

import re
import shlex
import sys
import time

import pytest

from quorate import Client
from quorate.testing import Cluster
from support import LONG, PATIENCE, ROOT, command, gunicorn, queue_of, revoke, running, wait_until


def blocks(text: str) -> str:
    found = re.findall(r"^```python\n(.*?)^```", text, re.DOTALL | re.MULTILINE)
    assert found
    return "\n".join(found)


# With the default timeout, a busy machine causes elections.
@pytest.mark.quorate(shards=4, config="[raft]\nelection_timeout_ms = 2000")
def test_the_page(quorate_cluster: Cluster) -> None:
    names = {}
    exec(blocks((ROOT / "docs/python.md").read_text()), names)
    assert names["db"].delete("visits")
    names["test_failover"](quorate_cluster)


def test_the_readme(db: Client) -> None:
    section = (ROOT / "README.md").read_text().split("## Use it from Python")[1].split("\n## ")[0]
    exec(blocks(section), {})
    assert {record.key: record.text for record in db.list()} == {"visits": "1", "report": "done"}


def test_the_cron_example_hands_over_and_repeats_no_period(db: Client) -> None:
    words = [sys.executable, ROOT / "examples/cron.py", "0.05"]
    with running(*words) as first:
        lines = [first.stdout.readline()]
        first.terminate()
        lines += first.stdout
        assert first.wait() == 0
    with running(*words) as second:
        lines += [second.stdout.readline(), second.stdout.readline()]
    periods = [int(line.split()[-1]) for line in lines]
    assert periods == sorted(set(periods))


def test_the_cron_example_runs_the_job_of_a_process_that_has_died(db: Client) -> None:
    # As the process that has won this period, and then dies in its job.
    dying = db.lock("cron", ttl=LONG).acquire()
    with running(sys.executable, ROOT / "examples/cron.py", "4") as second:
        wait_until(lambda: len(queue_of(db, "cron")) == 2)
        begun = int(time.time()) // 4
        revoke(dying)
        assert int(second.stdout.readline().split()[-1]) <= begun


def test_the_commands_in_the_examples_exist() -> None:
    texts = [file.read_text() for file in sorted(ROOT.glob("examples/*.py"))]
    lines = [line for text in texts for line in re.findall(r"^ +quorate (\w.*)", text, re.MULTILINE)]
    assert lines
    for line in lines:
        assert command(shlex.split(line)[0], "--help").returncode == 0, line


def test_the_service_example(db: Client) -> None:
    with gunicorn(ROOT / "examples", "service:create_app()") as request:
        assert request("/") == (200, "Hello, world\n")
        assert db.count("services/web/") == 1
        db.put("flags/greeting", "Howdy")
        wait_until(lambda: request("/") == (200, "Howdy, world\n"))
        db.put("flags/requests-per-minute", "3")
        wait_until(lambda: request("/")[0] == 429)
    wait_until(lambda: db.count("services/web/") == 0)


@pytest.mark.quorate(nodes=1)
def test_the_service_example_starts_during_an_outage(quorate_cluster: Cluster) -> None:
    db = quorate_cluster.client(timeout=PATIENCE)
    db.put("flags/greeting", "Howdy")
    quorate_cluster.kill(1)
    with gunicorn(ROOT / "examples", "service:create_app()") as request:
        assert request("/") == (200, "Hello, world\n")
        quorate_cluster.recover()
        wait_until(lambda: db.count("services/web/") == 1 and request("/") == (200, "Howdy, world\n"))
