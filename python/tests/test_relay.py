"""A client that reaches only one port, as through `kubectl port-forward`."""

import contextlib
import subprocess
import sys
from pathlib import Path

import pytest

from quorate.testing import Cluster
from support import PATIENCE, command, script, wait_until

# Refuses the connections to all ports but one. Unlike a firewall, it needs no root.
ONE_PORT = r"""
#include <errno.h>
#include <netinet/in.h>
#include <sys/syscall.h>
#include <unistd.h>
int connect(int socket, const struct sockaddr *address, socklen_t length) {
    if (address->sa_family == AF_INET && ntohs(((const struct sockaddr_in *)address)->sin_port) != PORT) {
        errno = ECONNREFUSED;
        return -1;
    }
    return syscall(SYS_connect, socket, address, length);
}
"""

APPLICATION = """
    import logging
    # The test kills the only reachable node.
    logging.getLogger("quorate").addFilter(lambda line: not line.getMessage().startswith("lost the cluster"))
    keys = [f"app/{number}" for number in range(12)]
    db.transact(lambda txn: [txn.put(key, "0") for key in keys])
    watch = db.watch("app/0")
    done = threading.Event()
    threading.Thread(target=lambda: (sys.stdin.read(), done.set())).start()
    count = 0
    with db.lock("app/job", ttl=3600) as held:
        while not done.is_set():
            count += 1
            assert [db.incr(key) for key in keys] == [count] * len(keys)
            held.put("app/count", str(count))
            assert len(watch.next().events) == 1
"""


@pytest.mark.skipif(sys.platform != "linux", reason="needs LD_PRELOAD")
def test_one_port_of_a_follower_serves_a_limited_user(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    assert command("cert", str(tmp_path / "tls")).returncode == 0
    with Cluster(shards=4, config=f"[security]\ncertificates = '{tmp_path}/tls/node'") as cluster:
        patience = ["--timeout", f"{PATIENCE}s"]
        admin = ["--config", str(cluster.directory / "cluster.toml"), *patience]
        token = command("user", "add", "app", "--write", "app/", *admin).stdout
        assert command("leader", "avoid", "1", *admin).returncode == 0
        wait_until(lambda: all(cluster.leader(shard) != 1 for shard in range(1, 5)))
        assert "quorate leader allow n1" in command("status", *admin).stdout
        port = cluster.endpoints[0].rpartition(":")[2]
        library = tmp_path / "one_port.so"
        compiler = ["cc", "-shared", "-fPIC", f"-DPORT={port}", "-xc", "-", "-o", library]
        subprocess.run(compiler, input=ONE_PORT, text=True, check=True)

        with contextlib.ExitStack() as stack:
            with monkeypatch.context() as outside:
                outside.setenv("LD_PRELOAD", str(library))
                outside.setenv("QUORATE_ENDPOINTS", cluster.endpoints[0])
                outside.setenv("QUORATE_CERTIFICATES", str(tmp_path / "tls/ca.crt"))
                outside.setenv("QUORATE_TOKEN", token)
                assert command("get", "app/a", "--endpoints", cluster.endpoints[1], "--timeout", "1s").returncode == 3
                assert command("batch", *patience, stdin="put app/a 1\nput app/b 2\nput app/c 3\n").returncode == 0
                assert command("get", "app/c", *patience).stdout.strip() == "3"
                assert command("lock", "app/job", *patience, "--", "echo", "held").stdout == "held\n"
                watched = command("watch", "app/b", "--initial", *patience, "--", "sh", "-c", "cat; exit 9")
                assert (watched.returncode, "app/b" in watched.stdout) == (9, True)
                assert "may not" in command("put", "other", "", *patience).stderr
                application = stack.enter_context(script(APPLICATION))

            def wait_for_rounds() -> None:
                def count() -> int:
                    assert application.poll() is None, application.stderr.read()
                    return int(command("get", "app/count", *admin).stdout or 0)

                before = count()
                wait_until(lambda: count() > before + 1)

            for shard in (1, 2):
                wait_for_rounds()
                cluster.kill_leader(shard)
                wait_for_rounds()
                cluster.recover()
                cluster.kill(1)
                cluster.recover()
            wait_for_rounds()
            assert (application.communicate()[1], application.returncode) == ("", 0)
        assert command("leader", "allow", "1", *admin).returncode == 0
        assert "leader allow" not in command("status", *admin).stdout
