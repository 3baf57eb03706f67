from collections.abc import Iterator
from pathlib import Path

import pytest

from quorate.testing import Cluster

pytest.register_assert_rewrite("running")


@pytest.fixture(autouse=True)
def in_temporary_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("PYTHONHASHSEED", raising=False)


@pytest.fixture(scope="session")
def cluster() -> Iterator[list[str]]:
    with Cluster(nodes=1, config="[mapreduce]\nenabled = true") as running:
        yield ["--endpoints", running.endpoints[0], "--timeout", "2m"]


@pytest.fixture(params=["local", "cluster"])
def place(request: pytest.FixtureRequest) -> list[str]:
    return [] if request.param == "local" else ["--cluster", *request.getfixturevalue("cluster")]
