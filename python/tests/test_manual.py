"""The examples of the manual and of the README."""

import re
import sys

import pytest

from quorate import Client
from quorate.testing import Cluster
from support import ROOT, gunicorn, queue_of, running, wait_until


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
        with running(*words) as second:
            wait_until(lambda: len(queue_of(db, "cron")) == 2)
            first.terminate()
            lines += [*first.stdout, second.stdout.readline(), second.stdout.readline()]
            assert first.wait() == 0
    periods = [int(line.split()[-1]) for line in lines]
    assert periods == sorted(set(periods))


def test_the_service_example(db: Client) -> None:
    with gunicorn(ROOT / "examples", "service:create_app()") as request:
        assert request("/") == (200, "Hello, world\n")
        assert db.count("services/web/") == 1
        db.put("flags/greeting", "Howdy")
        wait_until(lambda: request("/") == (200, "Howdy, world\n"))
        db.put("flags/requests-per-minute", "3")
        wait_until(lambda: request("/")[0] == 429)
    wait_until(lambda: db.count("services/web/") == 0)
