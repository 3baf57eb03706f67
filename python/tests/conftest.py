from collections.abc import Iterator
from pathlib import Path

import pytest

import quorate
from quorate.testing import CREDENTIAL_VARIABLES, Cluster

pytest.register_assert_rewrite("support")


@pytest.fixture
def db(monkeypatch: pytest.MonkeyPatch) -> Iterator[quorate.Client]:
    """A patient client of a new node with four shards, which is also the default of scripts and commands."""
    from support import PATIENCE

    with Cluster(nodes=1, shards=4) as cluster:
        monkeypatch.setenv("QUORATE_ENDPOINTS", cluster.endpoints[0])
        monkeypatch.setenv("PYTHONPATH", str(Path(__file__).parent), prepend=":")
        for name in CREDENTIAL_VARIABLES:
            monkeypatch.delenv(name, raising=False)
        yield cluster.client(timeout=PATIENCE)
