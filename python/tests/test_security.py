"""TLS and users."""

import pickle
from pathlib import Path

import pytest

import quorate
from quorate.testing import Cluster
from support import LONG, PATIENCE, command, wait_until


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
        # It would bind the administrator's command, too.
        monkeypatch.delenv("QUORATE_TOKEN")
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


def test_a_token_file_is_rotated(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    assert command("cert", str(tmp_path / "tls")).returncode == 0
    with Cluster(nodes=1, config=f"[security]\ncertificates = '{tmp_path}/tls/node'") as cluster:
        admin = ["--config", str(cluster.directory / "cluster.toml"), "--timeout", f"{PATIENCE}s"]
        old, new = (command("user", "add", name, "--write", "app/", *admin).stdout for name in ("old", "new"))
        file = tmp_path / "token"
        with pytest.raises(FileNotFoundError, match="token file"):
            quorate.Client(token_file=file)
        file.write_text(old)
        monkeypatch.setenv("QUORATE_ENDPOINTS", cluster.endpoints[0])
        monkeypatch.setenv("QUORATE_CERTIFICATES", str(tmp_path / "tls/ca.crt"))
        with (
            quorate.Client(token_file=file, timeout=PATIENCE) as app,
            quorate.Client(token=new, timeout=PATIENCE) as observer,
            app.ephemeral("app/alive", "", ttl=2),
            app.cache("app/") as cache,
        ):
            assert app.ping()
            with pytest.raises(quorate.PermissionDenied):
                app.cache("other/").get("other/k")
            assert command("user", "remove", "old", *admin).returncode == 0
            wait_until(lambda: not observer.get("app/alive") and "cannot keep the ephemeral key" in caplog.text)
            assert caplog.text.count("refuses the credentials") == 1
            file.write_text(new, encoding="utf-16")
            wait_until(lambda: observer.get("app/alive"))
            app.put("app/k", "v")
            wait_until(lambda: "app/k" in cache)
        monkeypatch.setenv("QUORATE_TOKEN_FILE", str(file))
        assert command("get", "app/k").stdout.strip() == quorate.Client().get("app/k").text == "v"
