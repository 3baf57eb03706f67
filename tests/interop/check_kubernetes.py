"""kube-apiserver and kube-controller-manager, over TLS with a client certificate, while the leader is killed.

Also the preflight checks of kubeadm.
"""

import contextlib
import http.client
import itertools
import json
import ssl
import threading
import urllib.error
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from launcher import DEADLINE_S, ELECTION_TIMEOUT_MS, SHORT_ELECTION_TIMEOUT_MS, Failure, Process, wait_for
from support import Cluster, Context, execute, expect

TOKEN = "token-of-the-test"
KILLS = 10
CONTROLLERS = (
    "deployment,replicaset,statefulset,namespace,serviceaccount,garbagecollector,job,pvc-protection,disruption"
)
MAPS = "/api/v1/namespaces/default/configmaps"
MANIFEST = Path(__file__).resolve().parents[2] / "contrib/kubernetes.yml"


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
    def __init__(self, context: Context, name: str, endpoints: list[str], *overrides: str) -> None:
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
        self.process = context.start(name, [program, *options.split(), *overrides])
        wait_for(name, lambda: self.open("GET", "/readyz").read() == b"ok", 600)

    def open(self, method: str, path: str, body: object = None) -> Any:
        """A body of bytes is YAML."""
        media_type = "application/yaml" if isinstance(body, bytes) else "application/json"
        headers = {"Authorization": f"Bearer {TOKEN}", "Content-Type": media_type}
        data = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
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


def start_controllers(context: Context, api: ApiServer, controllers: str = CONTROLLERS) -> Process:
    config = {
        "apiVersion": "v1",
        "kind": "Config",
        "current-context": "test",
        "clusters": [{"name": "test", "cluster": {"server": api.url, "certificate-authority": "ca.crt"}}],
        "users": [{"name": "test", "user": {"token": TOKEN}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
    }
    (context.directory / "kubeconfig").write_text(json.dumps(config))
    options = ["--kubeconfig=kubeconfig", "--secure-port=0", "--leader-elect=false", f"--controllers={controllers}"]
    return context.start("controllers", [context.kubernetes_program("kube-controller-manager"), *options])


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


def pages_and_compaction(cluster: Cluster, api: ApiServer) -> None:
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
    # The server may have answered from its cache.
    wait_for(
        "a shorter history", lambda: any(shard["oldest_revision"] > int(first) for shard in cluster.shards().values())
    )


def manifest(api: ApiServer) -> None:
    """Creates the objects of the manifest. Unknown fields are errors, and its pods must meet the strictest standard."""
    labels = {"pod-security.kubernetes.io/enforce": "restricted"}
    api.call("POST", "/api/v1/namespaces", {"metadata": {"name": "quorate", "labels": labels}})
    for document in MANIFEST.read_text().split("\n---\n")[1:]:
        fields = dict(line.split(": ") for line in document.splitlines() if line.startswith(("apiVersion:", "kind:")))
        root = "api" if fields["apiVersion"] == "v1" else "apis"
        path = f"/{root}/{fields['apiVersion']}/namespaces/quorate/{fields['kind'].lower()}s"
        api.call("POST", f"{path}?fieldValidation=Strict", document.encode())
    pods = "/api/v1/namespaces/quorate/pods"
    wait_for("the pods of the manifest", lambda: api.count(pods) == 3)
    names = [pod["metadata"]["name"] for pod in api.call("GET", pods)["items"]]
    expect(names, ["quorate-1", "quorate-2", "quorate-3"], "the pods of the manifest")


class Traffic:
    """Creates one object after the other at a server, and watches there for those of all servers."""

    def __init__(self, api: ApiServer, name: str, since: str) -> None:
        self.api, self.name, self.is_over = api, name, threading.Event()
        self.written: list[str] = []
        self.failed: list[str] = []
        self.seen: list[str] = []
        self.watch = api.open("GET", f"{MAPS}?watch=1&labelSelector=kills&resourceVersion={since}")
        self.writer = threading.Thread(target=self.write, daemon=True)
        self.follower = threading.Thread(target=self.follow, daemon=True)
        self.writer.start()
        self.follower.start()

    def write(self) -> None:
        for number in itertools.takewhile(lambda _: not self.is_over.wait(0.05), itertools.count()):
            name = f"{self.name}-{number}"
            try:
                self.api.call("POST", MAPS, {"metadata": {"name": name, "labels": {"kills": "yes"}}})
                self.written.append(name)
            except (Failure, OSError) as error:
                self.failed.append(f"{name}: {error}")

    def follow(self) -> None:
        with contextlib.suppress(OSError, http.client.HTTPException):
            for line in self.watch:
                self.seen.append(json.loads(line)["object"]["metadata"].get("name", line))

    def wait_for_writes(self, allowed_failures: int) -> None:
        count = len(self.written)
        wait_for(
            f"writes of {self.name}", lambda: len(self.failed) > allowed_failures or len(self.written) >= count + 10
        )
        if len(self.failed) > allowed_failures:
            raise Failure(f"more than {allowed_failures} writes have failed: {self.failed}")

    def check_events(self, stored: list[str]) -> None:
        expect(set(self.written) - set(stored), set(), "the acknowledged objects that are missing")
        wait_for("the last event", lambda: len(self.seen) >= len(stored) or not self.follower.is_alive())
        expect(self.seen, stored, f"the events of {self.name}")


def kill_leaders(cluster: Cluster, own: int, spared: Traffic, exposed: Traffic) -> None:
    """Kills leaders, but not node `own`. `spared` uses only that node, and `exposed` uses all."""
    for _ in range(KILLS):
        if (leader := cluster.wait_until_ready()) == own:
            cluster.move_leader(leader := own % len(cluster.NODES) + 1)
        # Between the kills nothing may fail, and at each only the one request that may be in flight at the node.
        before = len(exposed.failed)
        exposed.wait_for_writes(before)
        cluster.kill(leader)
        spared.wait_for_writes(0)
        exposed.wait_for_writes(before + 1)
        before = len(exposed.failed)
        cluster.restart(leader)
        cluster.wait_until_ready()
        exposed.wait_for_writes(before)


def start_cluster(context: Context, election_timeout_ms: int = ELECTION_TIMEOUT_MS) -> Cluster:
    create_certificates(context)
    files = 'certificate = "tls.crt"\nkey = "tls.key"\nclient_authority = "ca.crt"\n'
    return Cluster(context, etcd=f"{files}trust_certificates = true\n", election_timeout_ms=election_timeout_ms)


def run_kubeadm(context: Context) -> str:
    program, cluster, directory = context.kubernetes_program("kubeadm"), start_cluster(context), context.directory
    version = execute([program, "version", "--output=short"]).strip()
    external: dict[str, object] = {"endpoints": [f"https://{address}" for address in cluster.etcd.values()]}
    external |= {"caFile": f"{directory}/ca.crt", "certFile": f"{directory}/tls.crt", "keyFile": f"{directory}/tls.key"}
    # kubeadm would look up whatever is missing here. It does not connect to the advertised address.
    node = {"name": "localhost", "criSocket": f"unix://{directory}/no-runtime"}
    documents = [
        {"kind": "InitConfiguration", "nodeRegistration": node, "localAPIEndpoint": {"advertiseAddress": "192.0.2.1"}},
        {"kind": "ClusterConfiguration", "kubernetesVersion": version, "etcd": {"external": external}},
    ]
    texts = [json.dumps({"apiVersion": "kubeadm.k8s.io/v1beta4", **document}) for document in documents]
    (directory / "kubeadm.yml").write_text("".join(f"---\n{text}\n" for text in texts))
    # A dry run pulls no images, and without a path it runs no programs. This machine fails the checks for a node of
    # Kubernetes, so all failures become warnings.
    environment = ["env", "-i", "PATH=", f"KUBEADM_INIT_DRYRUN_DIR={directory}/dry-run"]
    options = ["--config=kubeadm.yml", "--dry-run", "--ignore-preflight-errors=all", "-v=1"]
    kubeadm = context.start("kubeadm", [*environment, program, "init", "phase", "preflight", *options])
    expect(kubeadm.wait(DEADLINE_S), 0, "the exit code of kubeadm")
    log = context.log("kubeadm")
    expect("validating the external etcd version" in log, True, "whether kubeadm has checked the version")
    expect([line for line in log.splitlines() if "WARNING ExternalEtcd" in line], [], "the failed checks of etcd")
    return f"the preflight checks of kubeadm {version} for an external etcd"


def run(context: Context) -> str:
    cluster = start_cluster(context, SHORT_ELECTION_TIMEOUT_MS)
    # Only requests at a node that is killed may fail, so the first server has none there.
    api = ApiServer(context, "apiserver-1", [cluster.etcd[1]])
    second = ApiServer(context, "apiserver-2", list(cluster.etcd.values()))
    start_controllers(context, api)
    since = api.call("GET", MAPS)["metadata"]["resourceVersion"]
    spared, exposed = Traffic(api, "spared", since), Traffic(second, "exposed", since)
    with ThreadPoolExecutor(1) as pool:
        kills = pool.submit(kill_leaders, cluster, 1, spared, exposed)
        for check in (deployment, custom_resource, expiring_event, manifest):
            check(api)
        pages_and_compaction(cluster, api)
        kills.result()
    for traffic in (spared, exposed):
        traffic.is_over.set()
        traffic.writer.join()
    expect(spared.failed, [], "the failed writes at a node that was not killed")
    objects = [item["metadata"] for item in second.call("GET", f"{MAPS}?labelSelector=kills")["items"]]
    stored = [found["name"] for found in sorted(objects, key=lambda found: int(found["resourceVersion"]))]
    for traffic in (spared, exposed):
        traffic.check_events(stored)
    version = second.call("GET", "/version")["gitVersion"]
    return (
        f"Kubernetes {version}; {len(stored)} writes and their events across {KILLS} kills of the leader; "
        f"{len(exposed.failed)} requests failed at killed nodes"
    )
