"""TLS and users."""

import pickle
from pathlib import Path

import pytest

import quorate
from quorate.testing import Cluster
from support import LONG, PATIENCE, command


def test_tls_with_tokens_and_passwords(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("own", "foreign"):
        assert command("cert", str(tmp_path / name)).returncode == 0
    config = f"[security]\ncertificates = '{tmp_path}/own/node'\n[etcd]\npassword_cost = 4"
    with Cluster(nodes=1, config=config) as cluster:
        admin = ["--config", str(cluster.directory / "cluster.toml"), "--timeout", f"{PATIENCE}s"]
        token = command("user", "add", "app", "--write", "app/", *admin).stdout
        for words in ["user add ann --password", "role add r", "role grant r read app/ --prefix", "user grant ann r"]:
            assert command(*words.split(), *admin, stdin="sésame\n").returncode == 0
        monkeypatch.setenv("QUORATE_ENDPOINTS", cluster.endpoints[0])
        monkeypatch.setenv("QUORATE_CERTIFICATES", str(tmp_path / "own/ca.crt"))
        monkeypatch.setenv("QUORATE_TOKEN", token)

        app = quorate.Client(timeout=PATIENCE)
        assert token.strip() not in repr(app)
        with app.lock("app/job", ttl=LONG) as held, app.ephemeral("app/alive", ""):
            held.put("app/k", "v")
        ann = pickle.loads(pickle.dumps(quorate.Client(user="ann", password="sésame", timeout=PATIENCE)))
        assert ann.transact(lambda txn: txn.get("app/k").text) == "v"

        watch = app.watch(prefix="app/")
        for call in [
            lambda: app.get("other"),
            lambda: app.lock("other").acquire(),
            lambda: ann.put("app/k", ""),
            lambda: quorate.Client(token="wrong", timeout=PATIENCE).get("app/k"),
            lambda: quorate.Client(certificates=tmp_path / "foreign/ca.crt", timeout=PATIENCE).get("app/k"),
            lambda: (command("user", "remove", "app", *admin), watch.next(PATIENCE)),
        ]:
            with pytest.raises(quorate.PermissionDenied):
                call()
