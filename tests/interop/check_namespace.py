"""Deletes a Kubernetes namespace, and restores it with the commands of docs/kubernetes-undo.md.

The sources are the history, an archive, a backup and a snapshot of etcdctl. This check stands in for the kubelet, which
runs the controller manager while its manifest is in place.
"""

import json
import os
import re
import time
from typing import Any

from check_import import etcdctl
from check_kubernetes import ApiServer, create_certificates, named, start_controllers
from check_takeover import Members
from containers import manual_block
from launcher import Failure, Process, wait_for
from support import Context, execute, expect, expect_words

NAMESPACES = "/api/v1/namespaces"
NEIGHBOURS = ("shop-2", "workshop")
# Together, these ConfigMaps do not fit into one transaction.
FILLERS, FILLER_BYTES = 10, 900_000
NODE_PORT = 30080
NODE_PORT_REPAIR_S = 180
WIDGET = "/apis/example.org/v1/namespaces/shop/widgets/one"
# The keys of the namespace, and those that the API server writes by itself.
EXPECTED_CHANGES = re.compile(r"/registry/(namespaces/shop$|.*/shop/|(masterleases|leases|ipaddresses|ranges|events)/)")
KINDS = {
    "/api/v1": ["configmaps", "secrets", "services", "endpoints", "serviceaccounts", "pods", "persistentvolumeclaims"],
    "/apis/apps/v1": ["deployments", "replicasets"],
    "/apis/discovery.k8s.io/v1": ["endpointslices"],
    "/apis/example.org/v1": ["widgets"],
}


def objects(api: ApiServer, namespace: str, query: str = "") -> dict[str, Any]:
    """Returns the identity and the contents of a namespace and its objects, without what controllers report."""
    found = {"namespace": api.call("GET", f"{NAMESPACES}/{namespace}{query}")}
    for group, kinds in KINDS.items():
        for kind in kinds:
            items = api.call("GET", f"{group}/namespaces/{namespace}/{kind}{query}")["items"]
            found |= {f"{kind}/{item['metadata']['name']}": item for item in items}
    return {
        name: [it["metadata"]["uid"], it["metadata"].get("deletionTimestamp"), it.get("spec"), it.get("data")]
        for name, it in found.items()
    }


def differing(found: dict[str, Any], wanted: dict[str, Any]) -> list[str]:
    return sorted(name for name in found.keys() | wanted.keys() if found.get(name) != wanted.get(name))


def define_widgets(api: ApiServer) -> None:
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    version = {"name": "v1", "served": True, "storage": True, "schema": schema}
    names = {"plural": "widgets", "kind": "Widget"}
    spec = {"group": "example.org", "scope": "Namespaced", "names": names, "versions": [version]}
    api.call("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", named("widgets.example.org", spec=spec))
    wait_for("the custom resource", lambda: api.status_of("/apis/example.org/v1/widgets") == 200)


def volume_phase(api: ApiServer, name: str) -> str:
    return str(api.call("GET", f"/api/v1/persistentvolumes/{name}")["status"]["phase"])


def fill(api: ApiServer, namespace: str, node_port: int) -> None:
    api.call("POST", NAMESPACES, named(namespace))
    core, labels = f"{NAMESPACES}/{namespace}", {"app": "web"}
    template = {"metadata": {"labels": labels}, "spec": {"containers": [{"name": "web", "image": "none"}]}}
    spec = {"replicas": 2, "selector": {"matchLabels": labels}, "template": template}
    api.call("POST", f"/apis/apps/v1/namespaces/{namespace}/deployments", named("web", spec=spec))
    service = {"type": "NodePort", "selector": labels, "ports": [{"port": 80, "nodePort": node_port}]}
    api.call("POST", f"{core}/services", named("web", spec=service))
    api.call("POST", f"{core}/secrets", named("password", stringData={"text": "secret"}))
    # A neighbour's object may have the name of the namespace.
    api.call("POST", f"{core}/configmaps", named("shop", data={"text": "first"}))
    widget = named("one", apiVersion="example.org/v1", kind="Widget", spec={"size": 1})
    api.call("POST", f"/apis/example.org/v1/namespaces/{namespace}/widgets", widget)
    size, modes = {"storage": "1Mi"}, ["ReadWriteOnce"]
    volume = {"capacity": size, "accessModes": modes, "hostPath": {"path": "/none"}}
    api.call("POST", "/api/v1/persistentvolumes", named(namespace, spec=volume))
    claim = {"accessModes": modes, "resources": {"requests": size}, "volumeName": namespace}
    api.call("POST", f"{core}/persistentvolumeclaims", named("data", spec=claim))
    wait_for("the volume", lambda: volume_phase(api, namespace) == "Bound")
    wait_for("two pods", lambda: api.count(f"{core}/pods") == 2)
    for path in ("endpoints/web", "configmaps/kube-root-ca.crt"):
        wait_until_exists(api, f"{core}/{path}")


def wait_until_exists(api: ApiServer, path: str, exists: bool = True) -> None:
    wait_for(f"{path} to {'appear' if exists else 'go'}", lambda: api.status_of(path) == (200 if exists else 404))


class ControlPlane:
    """Three members, an API server and a controller manager, with the files that kubeadm gives them."""

    def __init__(self, context: Context) -> None:
        self.context, self.root = context, context.directory / "kubernetes"
        create_certificates(context)
        self.members = Members(context, tls=True)
        self.members.start_quorate()
        for directory in ("pki/etcd", "manifests", "bin"):
            (self.root / directory).mkdir(parents=True)
        for name, target in {"ca.crt": "ca.crt", "peer.crt": "tls.crt", "peer.key": "tls.key"}.items():
            (self.root / "pki/etcd" / name).symlink_to(context.directory / target)
        (self.root / "bin/quorate").symlink_to(context.binary)
        (self.root / "bin/kubectl").symlink_to(context.conda("kubectl", "kubernetes-client") / "kubectl")
        self.manifest = self.root / "manifests/kube-controller-manager.yaml"
        self.manifest.touch()
        endpoints = [url.removeprefix("https://") for url in self.members.clients.values()]
        # The check chooses when the history ends.
        self.api = ApiServer(context, "apiserver", endpoints, "--etcd-compaction-interval=0")
        define_widgets(self.api)
        self.controllers = start_controllers(context, self.api, "*")

    def shell(self, script: str, code: int = 0) -> str:
        """Runs commands after those of the manual that set variables."""
        script = f"{step('KEYS=')}{script}".replace("/etc/kubernetes", str(self.root))
        script = script.replace("10.0.0.1:2380", self.members.peers[1].removeprefix("https://"))
        environment = {"PATH": f"{self.root}/bin:{os.environ['PATH']}", "KUBECONFIG": "kubeconfig"}
        environment["KUBECACHEDIR"] = str(self.root / "cache")
        return execute(["bash", "-euc", script], code=code, cwd=self.context.directory, environment=environment)

    def stop_controllers(self) -> None:
        self.shell(step("manifests/kube-controller-manager.yaml"))
        expect(self.manifest.exists(), False, "whether the kubelet would run the controller manager")
        self.context.kill(self.controllers)

    def start_controllers(self) -> None:
        """Returns when the collectors of garbage and of namespaces have finished work that came after the restore."""
        self.shell(step("mv /etc/kubernetes/kube-controller-manager.yaml"))
        expect(self.manifest.exists(), True, "whether the kubelet would run the controller manager")
        self.controllers = start_controllers(self.context, self.api, "*")
        self.api.call("POST", NAMESPACES, named("canary"))
        self.api.call("DELETE", f"{NAMESPACES}/canary")
        wait_until_exists(self.api, f"{NAMESPACES}/canary", False)
        owner = {"apiVersion": "apps/v1", "kind": "Deployment", "name": "absent", "uid": "0"}
        maps = f"{NAMESPACES}/shop/configmaps"
        self.api.call("POST", maps, {"metadata": {"name": "canary", "ownerReferences": [owner]}})
        wait_until_exists(self.api, f"{maps}/canary", False)

    def time_of_deletion(self) -> str:
        return self.shell(step("shop --verbose | grep")).strip()

    def follow(self) -> Process:
        """Starts the follower of an archive, and waits for its first base."""
        peer = self.members.peers[1].removeprefix("https://")
        cluster = ["--endpoints", peer, "--certificates", str(self.root / "pki/etcd"), "--timeout", "60s"]
        command = [str(self.context.binary), "backup", "DIR/", "--follow", "--json", *cluster]
        follower = self.context.start("follower", command)
        wait_for("the first base", lambda: '"event":"base"' in self.context.log("follower"))
        return follower

    def compact_saved(self) -> None:
        """Compacts at a revision that the follower has saved, as one that is five minutes old would be."""
        revision = self.write()
        wait_for("the follower", lambda: "late-" in self.shell(f"quorate history --backup DIR/ --revision {revision}"))
        self.shell(f"quorate compact 1:{revision} --timeout 60s")

    def undo_from_archive(self) -> str:
        """Compacts twice, as the API server does in ten minutes, and returns the command that still works."""
        for _ in range(2):
            self.compact_saved()
        expect(self.time_of_deletion(), "", "the time of the deletion after two compactions")
        history, undo = step("--backup DIR/").splitlines()
        undo = confirmed(undo.replace("2027-01-02 14:31:40Z", self.shell(history).strip()))
        refusal = self.shell(undo.replace(" --backup DIR/", ""), code=1)
        expect_words(refusal, "To use the archive, run `quorate undo ")
        return undo

    def changed_keys(self) -> set[str]:
        """Returns the keys that have changed since the last compaction."""
        return {json.loads(line)["key"] for line in self.shell("quorate history --json --timeout 60s").splitlines()}

    def write(self) -> str:
        """Creates an object, and returns its revision."""
        newest = self.api.call("POST", f"{NAMESPACES}/default/configmaps", {"metadata": {"generateName": "late-"}})
        return str(newest["metadata"]["resourceVersion"])

    def compact(self) -> None:
        self.shell(f"quorate compact 1:{self.write()} --timeout 60s")


def step(words: str) -> str:
    return manual_block(words, "docs/kubernetes-undo.md")


def confirmed(command: str) -> str:
    return f"{command.strip()} --yes --timeout 60s"


def delete_namespace(api: ApiServer, is_stuck: bool) -> None:
    api.call("DELETE", f"{NAMESPACES}/shop")
    if is_stuck:
        rest = {"namespace", "widgets/one"}
        wait_for("the deletion of all but the widget", lambda: objects(api, "shop").keys() == rest)
        wait_for("the finalizer", lambda: "deletionTimestamp" in api.call("GET", WIDGET)["metadata"])
    else:
        wait_until_exists(api, f"{NAMESPACES}/shop", False)
    wait_for("the release of the volume", lambda: volume_phase(api, "shop") == "Released")


def change_neighbours(api: ApiServer, name: str) -> dict[str, Any]:
    """Overwrites, creates and deletes an object in each, and returns their objects."""
    for namespace in NEIGHBOURS:
        core = f"{NAMESPACES}/{namespace}"
        api.call("PUT", f"{core}/configmaps/shop", named("shop", data={"text": name}))
        api.call("DELETE", f"{core}/secrets")
        api.call("POST", f"{core}/secrets", named(name))
    return {namespace: objects(api, namespace) for namespace in NEIGHBOURS}


def expect_allocated(api: ApiServer, spec: object) -> None:
    """Checks that another Service cannot get an address or a port. A dry run would not ask the allocators."""
    try:
        api.call("POST", f"{NAMESPACES}/default/services", named("rival", spec=spec))
    except Failure as failure:
        expect_words(str(failure), "already allocated")
    else:
        raise Failure(f"a second Service was created with {spec}")


def delete_and_restore(plane: ControlPlane, source: str, is_stuck: bool) -> int:
    """Returns the number of objects that are back."""
    api, context = plane.api, plane.context
    widget = api.call("GET", WIDGET)
    widget["metadata"]["finalizers"] = ["example.org/hold"] if is_stuck else []
    api.call("PUT", WIDGET, widget)
    wanted = objects(api, "shop")
    follower = plane.follow() if source == "archive" else None
    if source == "backup":
        plane.shell("quorate backup saved.backup --timeout 60s")
    elif source == "snapshot":
        tls = ["--cacert=ca.crt", "--cert=tls.crt", "--key=tls.key"]
        execute(
            etcdctl(context, plane.members.clients[1], *tls, "snapshot", "save", "saved.snapshot"),
            cwd=context.directory,
        )
    # The shown time names a whole second.
    time.sleep(1)
    delete_namespace(api, is_stuck)
    neighbours = change_neighbours(api, f"after-{source}-{is_stuck}".lower())
    since = api.call("GET", f"{NAMESPACES}/shop/secrets")["metadata"]["resourceVersion"]
    watch = api.open("GET", f"{NAMESPACES}/shop/secrets?watch=1&resourceVersion={since}")

    plane.stop_controllers()
    command = confirmed(step("14:31:40Z'\n").replace("2027-01-02 14:31:40Z", plane.time_of_deletion()))
    if source == "archive":
        command = plane.undo_from_archive()
    elif source != "history":
        plane.compact()
        expect(plane.time_of_deletion(), "", "the time of the deletion after a compaction")
        expect_words(plane.shell(command, code=1), "quorate restore")
        command = confirmed(step("quorate restore").replace("monday.backup", f"saved.{source}"))
    output = plane.shell(f"{command} 2>&1")
    (context.directory / f"{source}-{is_stuck}.log").write_text(output)
    expect_words(output, "too large for one transaction")
    if follower:
        changed = plane.changed_keys()
        expect("/registry/namespaces/shop" in changed, True, "whether the history shows the undo")
        expect(sorted(key for key in changed if not EXPECTED_CHANGES.match(key)), [], "the other changed keys")
        context.kill(follower)
    plane.start_controllers()

    expect(differing(objects(api, "shop"), wanted), [], f"the objects that differ after the restore from the {source}")
    wait_for("the caches", lambda: objects(api, "shop", "?resourceVersion=0") == wanted)
    with watch:
        event = json.loads(watch.readline())
    expect([event["type"], event["object"]["metadata"]["name"]], ["ADDED", "password"], "the event of a watch")
    expect_words(plane.shell(step("kubectl get").splitlines()[0]), "Active")
    expect({namespace: objects(api, namespace) for namespace in NEIGHBOURS}, neighbours, "the neighbours")
    wait_for("the volume", lambda: volume_phase(api, "shop") == "Bound")
    address = api.call("GET", f"{NAMESPACES}/shop/services/web")["spec"]["clusterIP"]
    wait_until_exists(api, f"/apis/networking.k8s.io/v1/ipaddresses/{address}")
    return len(wanted)


def run(context: Context) -> str:
    plane = ControlPlane(context)
    api = plane.api
    for number, namespace in enumerate(["shop", *NEIGHBOURS]):
        fill(api, namespace, NODE_PORT + number)
    for number in range(FILLERS):
        api.call("POST", f"{NAMESPACES}/shop/configmaps", named(f"filler-{number}", data={"text": "." * FILLER_BYTES}))
    rounds = [("history", False), ("history", True), ("archive", False), ("backup", False), ("snapshot", True)]
    counts = [delete_and_restore(plane, source, is_stuck) for source, is_stuck in rounds]

    address = api.call("GET", f"{NAMESPACES}/shop/services/web")["spec"]["clusterIP"]
    expect_allocated(api, {"clusterIP": address, "ports": [{"port": 80}]})
    if context.is_full:
        # Polling would hold the port while the API server repairs its allocations.
        time.sleep(NODE_PORT_REPAIR_S + 15)
        expect_allocated(api, {"type": "NodePort", "ports": [{"port": 80, "nodePort": NODE_PORT}]})
    plane.shell(step("kubectl get"))
    wait_for("a new ReplicaSet", lambda: api.count("/apis/apps/v1/namespaces/shop/replicasets") == 2)
    return f"{min(counts)} objects come back from the history, an archive, a backup and a snapshot, also if Terminating"
