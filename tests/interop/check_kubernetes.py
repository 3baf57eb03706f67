"""kube-apiserver and kube-controller-manager, over TLS with a client certificate, while the leader is killed."""

import itertools
import json
import ssl
import threading
import time
import urllib.error
import urllib.request
from collections.abc import Callable
from typing import Any

from support import Cluster, Context, Failure, execute, expect, wait_for

TOKEN = "token-of-the-test"
KILLS = 10
MAPS = "/api/v1/namespaces/default/configmaps"


def create_certificates(context: Context) -> None:
    """Creates an authority, and one certificate for all servers and clients. Its key has the form of kubeadm's."""

    def openssl(line: str) -> None:
        execute(["openssl", *line.split()], cwd=context.directory)

    openssl("req -x509 -newkey rsa:2048 -nodes -days 2 -subj /CN=authority -keyout ca.key -out ca.crt")
    openssl("genrsa -traditional -out tls.key 2048")
    names = ",".join(f"IP:127.0.0.{node}" for node in Cluster.NODES)
    extensions = f"-addext subjectAltName={names} -addext basicConstraints=CA:FALSE"
    openssl(f"req -x509 -key tls.key -CA ca.crt -CAkey ca.key -days 2 -subj /CN=kube {extensions} -out tls.crt")


class ApiServer:
    def __init__(self, context: Context, name: str, endpoints: list[str]) -> None:
        port, program = context.port(), context.kubernetes_program("kube-apiserver")
        self.url = f"https://127.0.0.1:{port}"
        tls = ssl.create_default_context(cafile=context.directory / "ca.crt")
        self.opener = urllib.request.build_opener(
            urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=tls)
        )
        (context.directory / "tokens").write_text(f"{TOKEN},admin,1,system:masters\n")
        options = f"""
            --etcd-servers={",".join(f"https://{endpoint}" for endpoint in endpoints)}
            --etcd-cafile=ca.crt --etcd-certfile=tls.crt --etcd-keyfile=tls.key --etcd-compaction-interval=10s
            --bind-address=127.0.0.1 --secure-port={port} --tls-cert-file=tls.crt --tls-private-key-file=tls.key
            --advertise-address=127.0.0.1 --endpoint-reconciler-type=none --service-cluster-ip-range=10.0.0.0/24
            --service-account-issuer={self.url} --service-account-key-file=tls.key
            --service-account-signing-key-file=tls.key --token-auth-file=tokens --authorization-mode=RBAC
            --event-ttl=10s --lease-reuse-duration-seconds=1"""
        self.process = context.start(name, [program, *options.split()])
        wait_for(name, lambda: self.open("GET", "/readyz").read() == b"ok", 600)

    def open(self, method: str, path: str, body: object = None) -> Any:
        headers = {"Authorization": f"Bearer {TOKEN}", "Content-Type": "application/json"}
        data = None if body is None else json.dumps(body).encode()
        return self.opener.open(urllib.request.Request(self.url + path, data, headers, method=method), timeout=300)

    def call(self, method: str, path: str, body: object = None) -> Any:
        try:
            with self.open(method, path, body) as response:
                return json.load(response)
        except urllib.error.HTTPError as error:
            raise Failure(f"{method} {path}: {error.code} {error.read().decode()}") from error

    def status_of(self, path: str) -> int:
        try:
            return int(self.open("GET", path).status)
        except urllib.error.HTTPError as error:
            return error.code

    def count(self, path: str) -> int:
        return len(self.call("GET", path)["items"])


def start_controllers(context: Context, api: ApiServer) -> None:
    config = {
        "apiVersion": "v1",
        "kind": "Config",
        "current-context": "test",
        "clusters": [{"name": "test", "cluster": {"server": api.url, "certificate-authority": "ca.crt"}}],
        "users": [{"name": "test", "user": {"token": TOKEN}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
    }
    (context.directory / "kubeconfig").write_text(json.dumps(config))
    controllers = "deployment,replicaset,namespace,serviceaccount,garbagecollector"
    options = ["--kubeconfig=kubeconfig", "--secure-port=0", "--leader-elect=false", f"--controllers={controllers}"]
    context.start("controllers", [context.kubernetes_program("kube-controller-manager"), *options])


def named(name: str, **fields: object) -> dict[str, object]:
    return {"metadata": {"name": name}, **fields}


def deployment(api: ApiServer) -> None:
    api.call("POST", "/api/v1/namespaces", named("shop"))
    labels = {"app": "web"}
    template = {"metadata": {"labels": labels}, "spec": {"containers": [{"name": "web", "image": "none"}]}}
    spec = {"replicas": 3, "selector": {"matchLabels": labels}, "template": template}
    api.call("POST", "/apis/apps/v1/namespaces/shop/deployments", named("web", spec=spec))
    wait_for("three pods", lambda: api.count("/api/v1/namespaces/shop/pods") == 3)
    expect(api.count("/apis/apps/v1/namespaces/shop/replicasets"), 1, "the number of ReplicaSets")
    api.call("DELETE", "/api/v1/namespaces/shop")
    wait_for("the end of the namespace", lambda: api.status_of("/api/v1/namespaces/shop") == 404)
    expect(api.count("/api/v1/pods"), 0, "the number of pods")


def custom_resource(api: ApiServer) -> None:
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    version = {"name": "v1", "served": True, "storage": True, "schema": schema}
    names = {"plural": "widgets", "kind": "Widget"}
    spec = {"group": "example.org", "scope": "Cluster", "names": names, "versions": [version]}
    api.call("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", named("widgets.example.org", spec=spec))
    path = "/apis/example.org/v1/widgets"
    wait_for("the custom resource", lambda: api.status_of(path) == 200)
    widget = api.call("POST", path, named("one", apiVersion="example.org/v1", kind="Widget", size=1))
    api.call("PUT", f"{path}/one", widget | {"size": 2})
    expect([item["size"] for item in api.call("GET", path)["items"]], [2], "the sizes of the widgets")


def expiring_event(api: ApiServer) -> None:
    path = "/api/v1/namespaces/default/events"
    api.call("POST", path, named("brief", involvedObject={"namespace": "default"}))
    wait_for("the end of an event", lambda: api.status_of(f"{path}/brief") == 404)


def pages_and_compaction(api: ApiServer) -> None:
    path = "/api/v1/namespaces/kube-public/secrets"
    names = [f"secret-{number:03}" for number in range(25)]
    first, *_ = [api.call("POST", path, named(name))["metadata"]["resourceVersion"] for name in names]
    listed, page = [], api.call("GET", f"{path}?limit=10")
    api.call("DELETE", f"{path}/{names[-1]}")
    while "continue" in page["metadata"]:
        listed += page["items"]
        page = api.call("GET", f"{path}?limit=10&continue={page['metadata']['continue']}")
    expect([item["metadata"]["name"] for item in listed + page["items"]], names, "the list in pages")
    past = f"{path}?resourceVersion={first}&resourceVersionMatch=Exact"
    wait_for("a compaction", lambda: api.status_of(past) == 410)


def kill_leaders(cluster: Cluster, api: ApiServer, own: int) -> int:
    """Kills leaders while the server writes through node `own`, which never leads. Returns the number of writes."""
    since = api.call("GET", MAPS)["metadata"]["resourceVersion"]
    watch = api.open("GET", f"{MAPS}?watch=1&labelSelector=kills&resourceVersion={since}")
    written: list[str] = []
    seen: list[str] = []
    errors: list[Exception] = []
    is_over = threading.Event()

    def write() -> None:
        for number in itertools.takewhile(lambda _: not is_over.is_set(), itertools.count()):
            api.call("POST", MAPS, {"metadata": {"name": f"map-{number}", "labels": {"kills": "yes"}}})
            written.append(f"map-{number}")
            time.sleep(0.01)

    def follow() -> None:
        for line in watch:
            seen.append(json.loads(line)["object"]["metadata"].get("name", line))

    def start(work: Callable[[], None]) -> threading.Thread:
        def run() -> None:
            try:
                work()
            except (Failure, OSError) as error:
                errors.append(error)

        thread = threading.Thread(target=run, daemon=True)
        thread.start()
        return thread

    def wait_for_writes() -> None:
        count = len(written)
        wait_for("writes", lambda: errors or len(written) >= count + 20)
        expect(errors, [], "the errors")

    def other_leader() -> int | None:
        leader = cluster.wait_until_ready()
        if leader == own:
            cluster.quorate("leader", "transfer")
        return None if leader == own else leader

    writer, _ = start(write), start(follow)
    for _kill in range(KILLS):
        leader = wait_for("a leader on another node", other_leader)
        cluster.kill(leader)
        wait_for_writes()
        cluster.restart(leader)
    is_over.set()
    writer.join()
    wait_for("the last event", lambda: errors or len(seen) >= len(written))
    expect((errors, seen), ([], written), "the errors and the events")
    return len(written)


def run(context: Context) -> str:
    create_certificates(context)
    files = 'certificate = "tls.crt"\nkey = "tls.key"\nclient_authority = "ca.crt"\n'
    cluster = Cluster(context, etcd=f"{files}trust_certificates = true\n")
    # Only requests at a node that is killed may fail, so this server has none there.
    api = ApiServer(context, "apiserver-1", [cluster.etcd[1]])
    start_controllers(context, api)
    outcome: list[int | Exception] = []

    def kill() -> None:
        try:
            outcome.append(kill_leaders(cluster, api, 1))
        except (Failure, OSError) as error:
            outcome.append(error)

    killer = threading.Thread(target=kill, daemon=True)
    killer.start()
    try:
        for check in (deployment, custom_resource, expiring_event, pages_and_compaction):
            check(api)
    finally:
        killer.join()
    if isinstance(outcome[0], Exception):
        raise Failure(f"while leaders were killed: {outcome[0]}")
    # A second server, with all nodes, finds the same objects, also after it has lost one of them.
    second = ApiServer(context, "apiserver-2", list(cluster.etcd.values()))
    cluster.kill(cluster.wait_until_ready())
    wait_for("the list", lambda: second.status_of(MAPS) == 200)
    expect(second.count(f"{MAPS}?labelSelector=kills"), outcome[0], "the number of objects at the second server")
    version = second.call("GET", "/version")["gitVersion"]
    return f"Kubernetes {version}; {outcome[0]} writes and their events across {KILLS} kills of the leader"
