"""The plugin that gives pytest the fixture `quorate_cluster`."""

from collections.abc import Iterator

import pytest

from ._caches import resume_callbacks
from ._link import redirected
from .testing import CREDENTIAL_VARIABLES, Cluster


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "quorate(nodes=3, shards=1, config=''): the arguments of quorate_cluster")


@pytest.fixture
def quorate_cluster(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[Cluster]:
    """A new cluster of real nodes. During the test, the commands and every `quorate.Client()` use it."""
    marker = request.node.get_closest_marker("quorate")
    with Cluster(*marker.args, **marker.kwargs) if marker else Cluster() as cluster:
        monkeypatch.setenv("QUORATE_ENDPOINTS", ",".join(cluster.endpoints))
        for name in CREDENTIAL_VARIABLES:
            monkeypatch.delenv(name, raising=False)
        with redirected(cluster.endpoints):
            resume_callbacks()
            yield cluster
