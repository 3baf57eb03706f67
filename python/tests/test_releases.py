"""The names, signatures and examples of each release. See "Keep releases working" in docs/internals/testing.md."""

import json
import runpy
import sys
from typing import Any

import pytest

from quorate import Client
from quorate.testing import Cluster
from support import ROOT, running

RELEASES = ROOT / "tests/releases"
RECORDINGS = {file.parent.name: json.loads(file.read_text()) for file in sorted(RELEASES.glob("*/python.json"))}
assert RECORDINGS, "no release has recorded the package"

pytestmark = pytest.mark.parametrize("release", list(RECORDINGS))


def example(release: str, name: str) -> str:
    return "\n".join(RECORDINGS[release]["examples"][name])


def test_names_and_signatures_are_kept(release: str) -> None:
    present = runpy.run_path(str(RELEASES / "script/python_api.py"))["describe"]()
    problems = []
    for name, old in RECORDINGS[release]["names"].items():
        if (new := present.get(name)) is None:
            problems.append(f"{name} is missing")
            continue
        # A function may require less than before, but not more.
        problems += [f"{name} has lost: {fact}" for fact in old if fact not in new and not fact.startswith("requires ")]
        problems += [f"{name} now {fact}" for fact in new if fact not in old and fact.startswith("requires ")]
    assert not problems, "\n".join(problems)


# With the default timeout, a busy machine causes elections.
@pytest.mark.quorate(shards=4, config="[raft]\nelection_timeout_ms = 2000")
def test_the_manual_still_works(release: str, quorate_cluster: Cluster) -> None:
    names: dict[str, Any] = {}
    exec(example(release, "manual"), names)
    assert names["db"].delete("visits")
    names["test_failover"](quorate_cluster)


def test_the_readme_still_works(release: str, db: Client) -> None:
    exec(example(release, "readme"), {})
    assert {record.key: record.text for record in db.list()} == {"visits": "1", "report": "done"}


@pytest.mark.usefixtures("db")
def test_the_cron_example_still_works(release: str) -> None:
    with running(sys.executable, "-c", example(release, "cron"), "0.05") as process:
        assert process.stdout
        assert process.stdout.readline().startswith("running the job"), process.communicate()
