"""The names, signatures and examples of each release. See "Keep releases working" in docs/internals/testing.md."""

import json
import runpy
import sys
from pathlib import Path
from typing import Any

import pytest

from quorate import Client
from quorate.testing import Cluster
from support import ROOT, command, gunicorn, running, wait_until

RELEASES = ROOT / "tests/releases"
RECORDINGS = {file.parent.name: json.loads(file.read_text()) for file in sorted(RELEASES.glob("*/python.json"))}
assert RECORDINGS, "no release has recorded the package"

# The defaults that have changed on purpose. The changelog has the upgrade step.
CHANGED_DEFAULTS = {"atomic=False": "atomic=None"}

each_release = pytest.mark.parametrize("release", list(RECORDINGS))


def example(release: str, name: str) -> str:
    return "\n".join(RECORDINGS[release]["examples"][name])


@each_release
def test_names_and_signatures_are_kept(release: str) -> None:
    present = runpy.run_path(str(RELEASES / "script/python_api.py"))["describe"]()
    problems = []
    for name, old in RECORDINGS[release]["names"].items():
        if (new := present.get(name)) is None:
            problems.append(f"{name} is missing")
            continue
        # A function may require less than before, but not more.
        kept = [CHANGED_DEFAULTS.get(fact, fact) for fact in old if not fact.startswith("requires ")]
        problems += [f"{name} has lost: {fact}" for fact in kept if fact not in new]
        problems += [f"{name} now {fact}" for fact in new if fact not in old and fact.startswith("requires ")]
    assert not problems, "\n".join(problems)


# With the default timeout, a busy machine causes elections.
@pytest.mark.quorate(shards=4, config="[raft]\nelection_timeout_ms = 2000")
@each_release
def test_the_manual_still_works(release: str, quorate_cluster: Cluster) -> None:
    names: dict[str, Any] = {}
    exec(example(release, "manual"), names)
    assert names["db"].delete("visits")
    names["test_failover"](quorate_cluster)


@each_release
def test_the_readme_still_works(release: str, db: Client) -> None:
    exec(example(release, "readme"), {})
    assert {record.key: record.text for record in db.list()} == {"visits": "1", "report": "done"}


@pytest.mark.usefixtures("db")
@each_release
def test_the_cron_example_still_works(release: str) -> None:
    with running(sys.executable, "-c", example(release, "cron"), "0.05") as process:
        assert process.stdout
        assert process.stdout.readline().startswith("running the job"), process.communicate()


@each_release
def test_the_watch_example_still_works(release: str, db: Client) -> None:
    db.put("config/colour", "blue")
    with running(sys.executable, "-u", "-c", example(release, "watches")) as process:
        assert process.stdout
        assert process.stdout.readline() == "{'config/colour': 'blue'}\n"


@each_release
@pytest.mark.usefixtures("db")
def test_the_work_queue_still_works(release: str) -> None:
    program = [sys.executable, "-c", example(release, "work_queue")]
    with running(*program, "add", "task") as producer:
        assert producer.wait() == 0
    with running(*program, "work") as worker:
        assert worker.stdout
        assert worker.stdout.readline() == "working on task\n"


@each_release
def test_the_service_still_works(release: str, db: Client, tmp_path: Path) -> None:
    (tmp_path / "service.py").write_text(example(release, "service"))
    with gunicorn(tmp_path, "service:create_app()") as request:
        assert request("/") == (200, "Hello, world\n")
        db.put("flags/greeting", "Howdy")
        wait_until(lambda: request("/") == (200, "Howdy, world\n"))


@each_release
def test_the_word_count_still_works(release: str, tmp_path: Path) -> None:
    job, text, output = tmp_path / "word_count.py", tmp_path / "text", tmp_path / "counts"
    job.write_text(example(release, "word_count"))
    text.write_text("a b a\n")
    assert command("mr", "run", str(job), "-i", str(text), "-o", str(output)).returncode == 0
    lines = [line for part in output.glob("part-*") for line in part.read_text().splitlines()]
    assert sorted(lines) == ["a\t2", "b\t1"]
