"""Takes a cluster under a kube-apiserver from etcd to Quorate, through the loss of two disks, and back to etcd.

It uses only the commands of docs/etcd-takeover.md. `etcd`, `etcdctl` and `etcdutl` in `PATH` may be those of 3.6.
"""

import shutil
import ssl
import urllib.request
from typing import Any

from check_import import etcdctl, expect_same, versions
from check_kubernetes import MAPS, ApiServer, create_certificates, named
from check_takeover import MEMBERS, Members
from launcher import wait_for
from support import Context, execute, expect

OBJECTS = 100


def wait_until_ready(members: Members, member: int) -> None:
    directory = members.context.directory
    tls = ssl.create_default_context(cafile=directory / "ca.crt")
    tls.load_cert_chain(directory / "tls.crt", directory / "tls.key")
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=tls))
    wait_for(f"member {member}", lambda: opener.open(f"{members.clients[member]}/readyz", timeout=10).status == 200)


def start(members: Members, member: int, *flags: str) -> None:
    members.processes[member] = members.context.start(f"quorate-{member}", [*members.quorate(member), *flags])
    wait_until_ready(members, member)


def run(context: Context) -> str:
    create_certificates(context)
    members = Members(context, tls=True)
    files = {"cacert": "ca.crt", "cert": "tls.crt", "key": "tls.key"}
    tls = [f"--{flag}={context.directory / file}" for flag, file in files.items()]
    endpoints = [url.removeprefix("https://") for url in members.clients.values()]
    members.start_etcd()
    api = ApiServer(context, "apiserver", endpoints)
    wanted: dict[str, Any] = {}

    def create(stage: str) -> None:
        """The API server runs through all steps but the last."""
        wait_for(f"the API server {stage}", lambda: api.status_of("/readyz/etcd") == 200, 120)
        for number in range(OBJECTS):
            meta = api.call("POST", MAPS, named(f"{stage}-{number}"))["metadata"]
            wanted[f"/api/v1/configmaps/default/{meta['name']}"] = (meta["uid"], meta["resourceVersion"])

    create("before")
    wanted |= versions(api)
    for member in MEMBERS:
        members.task(member, "dry-run")
    members.stop()
    members.start_quorate()
    create("swapped")
    for member in MEMBERS:
        wait_until_ready(members, member)
        members.task(member, "clean-up")

    members.kill()
    for member in (2, 3):
        shutil.rmtree(members.directory(member))
    start(members, 1, "--force-new-cluster")
    create("recovered")
    for member in (2, 3):
        add = ["member", "add", f"m{member}", f"--peer-urls={members.peers[member]}"]
        execute(etcdctl(context, members.clients[1], *tls, *add))
        cluster = ",".join(f"m{other}={members.peers[other]}" for other in MEMBERS if other <= member)
        start(members, member, "--initial-cluster-state=existing", f"--initial-cluster={cluster}")
    # The flag has stayed in the unit.
    members.kill([1])
    start(members, 1, "--force-new-cluster")
    listed = execute(etcdctl(context, members.clients[1], *tls, "member", "list"))
    expect(listed.count(", started,"), len(MEMBERS), "the number of started members")
    create("grown")

    context.kill(api.process)
    wait_until_ready(members, 3)
    members.stop()
    exported = f"{context.directory}/back.db"
    members.task(3, "export", exported)
    for member in MEMBERS:
        shutil.rmtree(members.directory(member))
        tool = shutil.which("etcdutl") or context.etcd_program("etcdctl")
        execute([tool, "snapshot", "restore", exported, *members.identity(member)])
    members.start_etcd()
    api = ApiServer(context, "apiserver", endpoints)
    found = versions(api)
    expect_same({name: found.get(name) for name in wanted}, wanted, "after the way back")
    count = len(wanted)
    create("back")
    return f"{count} objects keep their resourceVersion"
