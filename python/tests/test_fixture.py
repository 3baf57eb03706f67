"""The cluster for the tests of applications."""

import socket
import subprocess
import sys
from pathlib import Path

from quorate import Client
from support import script, wait_until

TESTS = """
import os, pickle, pytest, quorate
real = os.environ["QUORATE_ENDPOINTS"]
unused = quorate.Client()
used = quorate.Client(timeout=None)
users = used.cache("users/")
assert len(users) == 1
held = quorate.Client(timeout=None).lock("at import", ttl=3600).acquire()
pickled = pickle.dumps(used)

@pytest.mark.quorate(nodes=1)
@pytest.mark.parametrize("run", range(2))
def test_reset(quorate_cluster, monkeypatch, run):
    assert len(users) == 0
    monkeypatch.setenv("QUORATE_ENDPOINTS", real)
    for number, client in enumerate([unused, used, pickle.loads(pickled), quorate.Client()], 1):
        assert (client.delete_prefix("users/"), client.incr("calls")) == (0, number)
    assert quorate_cluster.client().get("calls").text == "4"
    with pytest.raises(quorate.Closed):
        held.delete_prefix("users/")
    assert quorate.Client(real).get("users/ann")

def test_without_the_fixture():
    assert len(users) == used.count("users/") == 1
"""


def test_clients_of_the_environment_reach_only_the_cluster_of_the_test(db: Client, tmp_path: Path) -> None:
    db.put("users/ann", "")
    (tmp_path / "test_app.py").write_text(TESTS)
    subprocess.run([sys.executable, "-m", "pytest", "-q"], cwd=tmp_path, check=True)
    assert [record.key for record in db.list()] == ["users/ann"]


def test_a_cluster_ends_with_its_process() -> None:
    program = """
        import quorate.testing
        cluster = quorate.testing.Cluster(nodes=1)
        cluster.kill(1)
        cluster.recover()
        cluster.freeze(1)
        input(f"{cluster.directory} {cluster.endpoints[0].split(':')[1]}\\n")
    """
    with script(program) as process:
        directory, port = process.stdout.readline().split()
        process.terminate()
        wait_until(lambda: not Path(directory).exists())
    with socket.socket() as probe:
        assert probe.connect_ex(("127.0.0.1", int(port))) != 0
