"""kubeadm creates, grows and shrinks a cluster whose `etcd` is Quorate, while kube-apiserver writes to it.

Each machine has namespaces of its own for the network, /etc and /var/lib. The test takes the place of the kubelet: it
runs the commands of the manifests unchanged, and makes their probes. Needs root, `ip`, `unshare` and `nsenter`.
"""

import base64
import contextlib
import ctypes
import json
import os
import re
import shutil
import ssl
import subprocess
import urllib.request
from collections.abc import Iterator
from pathlib import Path

from check_kubernetes import MAPS, ApiServer, Traffic
from launcher import DEADLINE_S, OPENER, Command, Failure, wait_for
from support import Context, execute, expect

CLONE_NEWNET = 0x40000000
API = "kubeadm.k8s.io/v1beta4"
SHARED_FILES = ["ca.crt", "ca.key", "sa.key", "sa.pub", "etcd/ca.crt", "etcd/ca.key"]
SHARED_FILES += ["front-proxy-ca.crt", "front-proxy-ca.key"]


@contextlib.contextmanager
def network_of(pid: int) -> Iterator[None]:
    """Moves this thread into the network of a process. Threads and processes that it starts stay there."""

    def enter(descriptor: int) -> None:
        if ctypes.CDLL(None, use_errno=True).setns(descriptor, CLONE_NEWNET) != 0:
            raise Failure(f"cannot enter a network namespace: {os.strerror(ctypes.get_errno())}")

    with open("/proc/thread-self/ns/net", "rb") as own, open(f"/proc/{pid}/ns/net", "rb") as other:
        enter(other.fileno())
        try:
            yield
        finally:
            enter(own.fileno())


def hold_namespaces(context: Context, name: str, setup: str) -> int:
    """Returns a process that has run these commands in new namespaces."""
    script = f"set -e; ip link set lo up; {setup}; echo ready; exec sleep infinity"
    process = context.start(name, ["unshare", "--net", "--mount", "--uts", "sh", "-c", script])
    wait_for(f"the namespaces of {name}", lambda: "ready" in context.log(name) or process.poll() is not None)
    expect(context.log(name), "ready\n", f"the output of the setup of {name}")
    return process.pid


class Machine:
    """A node of the control plane. It is created from within the network of the switch."""

    def __init__(self, context: Context, number: int, programs: Path) -> None:
        self.context, self.programs = context, programs
        self.name, self.ip = f"control-{number}", f"10.77.0.{number}"
        self.root = context.directory / "data" / self.name
        self.files = self.root / "etc/kubernetes"
        for directory in (self.files / "pki/etcd", self.root / "lib/kubelet"):
            directory.mkdir(parents=True)
        (self.root / "etc/hosts").write_text("127.0.0.1 localhost\n")
        mounts = f"mount --bind {self.root}/etc /etc; mount --bind {self.root}/lib /var/lib"
        self.pid = hold_namespaces(context, self.name, f"hostname {self.name}; {mounts}")
        execute(f"ip link add m{number} master switch up type veth peer name eth0 netns {self.pid}".split())
        for line in (f"address add {self.ip}/24 dev eth0", "link set eth0 up", "route add default via 10.77.0.254"):
            execute(self.inside("ip", *line.split()))
        self.etcd: subprocess.Popen[bytes] | None = None

    def inside(self, *command: str | Path) -> Command:
        environment = ["env", "-i", f"PATH={self.programs}:{os.environ['PATH']}"]
        return ["nsenter", "--target", str(self.pid), "--net", "--mount", "--uts", *environment, *command]

    def configure(self, *documents: dict[str, object]) -> None:
        texts = [json.dumps({"apiVersion": API, **document}) for document in documents]
        (self.root / "etc/kubeadm.yml").write_text("".join(f"---\n{text}\n" for text in texts))

    def registration(self) -> dict[str, object]:
        return {"name": self.name, "criSocket": "unix:///var/lib/no-runtime"}

    def kubeadm(self, line: str) -> Command:
        return self.inside("kubeadm", *line.split(), "--config=/etc/kubeadm.yml", "-v=2")

    def manifest(self, name: str) -> str:
        path = self.files / f"manifests/{name}.yaml"
        return path.read_text() if path.exists() else ""

    def start(self, name: str) -> subprocess.Popen[bytes]:
        """Runs the command of a manifest, as soon as it exists."""
        pattern = r"- command:\n((?:    - .*\n)+)(?s:.*)\nstatus: "
        lines = wait_for(f"the manifest of {name}", lambda: re.search(pattern, self.manifest(name))).group(1)
        command = [line.removeprefix("    - ") for line in lines.splitlines()]
        return self.context.start(f"{name}-{self.name}", self.inside(*command))

    def probe(self) -> None:
        manifest = self.manifest("etcd")
        paths = re.findall(r"httpGet:\n +host: 127.0.0.1\n +path: (\S+)", manifest)
        expect(len(paths), 3, "the number of probes")
        port = re.findall(r"containerPort: (\d+)", manifest)[0]
        with network_of(self.pid):
            for path in paths:
                url = f"http://127.0.0.1:{port}{path}"
                wait_for(f"{path} of {self.name}", lambda: OPENER.open(url, timeout=15).status == 200)  # noqa: B023

    def etcdctl(self, *arguments: str) -> str:
        pki = "/etc/kubernetes/pki/etcd"
        tls = [f"--cacert={pki}/ca.crt", f"--cert={pki}/peer.crt", f"--key={pki}/peer.key"]
        return execute(self.inside("etcdctl", *tls, "--command-timeout=60s", *arguments))

    def members(self) -> dict[str, str]:
        """Returns the IDs of the members by their names, after checking that all have started and vote."""
        rows = [line.split(", ") for line in self.etcdctl("member", "list").splitlines()]
        for _, state, name, *rest in rows:
            ip = f"10.77.0.{name[-1:]}"
            expect([state, *rest], ["started", f"https://{ip}:2380", f"https://{ip}:2379", "false"], name)
        return {row[2]: row[0] for row in rows}


class ControlPlane(ApiServer):
    """The kube-apiserver of the manifest of a machine."""

    def __init__(self, machine: Machine) -> None:
        config = (machine.files / "super-admin.conf").read_text()
        identity = machine.root / "identity.pem"
        identity.write_bytes(b"".join(map(base64.b64decode, re.findall(r"client-\w+-data: (\S+)", config))))
        tls = ssl.create_default_context(cafile=machine.files / "pki/ca.crt")
        tls.load_cert_chain(identity)
        self.url = f"https://{machine.ip}:6443"
        self.opener = urllib.request.build_opener(
            urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=tls)
        )
        self.process = machine.start("kube-apiserver")
        wait_for("kube-apiserver", lambda: self.open("GET", "/readyz").read() == b"ok", 600)

    def register(self, machine: Machine) -> None:
        """Creates the node and the mirror pods, from which kubeadm learns the addresses."""
        annotations = {"kubeadm.alpha.kubernetes.io/cri-socket": machine.registration()["criSocket"]}
        self.call("POST", "/api/v1/nodes", {"metadata": {"name": machine.name, "annotations": annotations}})
        for component, key, value in [
            ("etcd", "etcd.advertise-client-urls", f"https://{machine.ip}:2379"),
            ("kube-apiserver", "kube-apiserver.advertise-address.endpoint", f"{machine.ip}:6443"),
        ]:
            metadata = {
                "name": f"{component}-{machine.name}",
                "labels": {"component": component, "tier": "control-plane"},
                "annotations": {f"kubeadm.kubernetes.io/{key}": value, "kubernetes.io/config.mirror": "yes"},
            }
            spec = {"nodeName": machine.name, "containers": [{"name": component, "image": "none"}]}
            self.call("POST", "/api/v1/namespaces/kube-system/pods", {"metadata": metadata, "spec": spec})


def create(first: Machine, version: str) -> ControlPlane:
    endpoint = {"advertiseAddress": first.ip}
    first.configure(
        {"kind": "InitConfiguration", "nodeRegistration": first.registration(), "localAPIEndpoint": endpoint},
        {"kind": "ClusterConfiguration", "kubernetesVersion": version, "controlPlaneEndpoint": f"{first.ip}:6443"},
    )
    for phase in ("certs all", "kubeconfig all", "etcd local", "control-plane apiserver"):
        execute(first.kubeadm(f"init phase {phase}"))
    first.etcd = first.start("etcd")
    first.probe()
    api = ControlPlane(first)
    api.register(first)
    for phase in ("upload-config kubeadm", "upload-config kubelet", "bootstrap-token"):
        execute(first.kubeadm(f"init phase {phase}"))
    return api


def join(machine: Machine, first: Machine, api: ControlPlane) -> None:
    for name in SHARED_FILES:
        shutil.copy(first.files / "pki" / name, machine.files / "pki" / name)
    shutil.copy(first.files / "admin.conf", machine.root / "etc/discovery.conf")
    machine.configure(
        {
            "kind": "JoinConfiguration",
            "nodeRegistration": machine.registration(),
            "discovery": {"file": {"kubeConfigPath": "/etc/discovery.conf"}},
            "controlPlane": {"localAPIEndpoint": {"advertiseAddress": machine.ip}},
        }
    )
    for phase in ("certs", "kubeconfig"):
        execute(machine.kubeadm(f"join phase control-plane-prepare {phase}"))
    log = f"join-{machine.name}"
    kubeadm = machine.context.start(log, machine.kubeadm("join phase etcd-join"))
    wait_for("the new member", lambda: machine.manifest("etcd") or kubeadm.poll() is not None)
    expect(kubeadm.poll(), None, "the exit code of kubeadm before the member has started")
    machine.etcd = machine.start("etcd")
    expect(kubeadm.wait(DEADLINE_S), 0, "the exit code of kubeadm join")
    expect("promoted as a voting member" in machine.context.log(log), True, "whether kubeadm has promoted a learner")
    machine.probe()
    api.register(machine)


def leave(machine: Machine, first: Machine) -> None:
    # kubeadm reads the name of the node from the certificate of the kubelet.
    kubelet = execute(first.kubeadm(f"kubeconfig user --client-name=system:node:{machine.name} --org=system:masters"))
    (machine.files / "kubelet.conf").write_text(kubelet)
    command = machine.inside("kubeadm", "reset", "phase", "remove-etcd-member", "-v=2")
    expect(machine.context.start(f"reset-{machine.name}", command).wait(DEADLINE_S), 0, "the exit code of kubeadm")
    assert machine.etcd is not None
    machine.etcd.wait(DEADLINE_S)
    expect(list((machine.root / "lib/etcd").iterdir()), [], "the files that would keep the machine from joining again")


def run(context: Context) -> str:
    programs = context.directory / "bin"
    programs.mkdir()
    (programs / "etcd").symlink_to(context.binary)
    (programs / "etcdctl").symlink_to(context.etcd_program("etcdctl"))
    for name in ("kubeadm", "kube-apiserver"):
        (programs / name).symlink_to(context.kubernetes_program(name))
    version = execute([programs / "kubeadm", "version", "--output=short"]).strip()
    bridge = "ip link add switch up type bridge; ip address add 10.77.0.254/24 dev switch"
    with network_of(hold_namespaces(context, "switch", bridge)):
        first, *others = machines = [Machine(context, number, programs) for number in (1, 2, 3)]
        api = create(first, version)
        traffic = Traffic(api, "growing", api.call("GET", MAPS)["metadata"]["resourceVersion"])
        for machine in others:
            traffic.wait_for_writes(0)
            join(machine, first, api)
        ids = first.members()
        expect(sorted(ids), [machine.name for machine in machines], "the members")

        # The new members vote: each is a part of a majority, and starts again from its manifest.
        for machine in others:
            assert machine.etcd is not None
            context.kill(machine.etcd)
            traffic.wait_for_writes(0)
            machine.etcd = machine.start("etcd")
            machine.probe()
        for machine in reversed(others):
            endpoints = ",".join(f"https://10.77.0.{name[-1]}:2379" for name in ids)
            first.etcdctl(f"--endpoints={endpoints}", "move-leader", ids[machine.name])
            traffic.wait_for_writes(0)
            leave(machine, first)
            del ids[machine.name]
            expect(first.members(), ids, "the members")
            api.call("DELETE", f"/api/v1/namespaces/kube-system/pods/etcd-{machine.name}?gracePeriodSeconds=0")
        traffic.wait_for_writes(0)
        traffic.is_over.set()
        traffic.writer.join()
        expect(traffic.failed, [], "the failed writes")
        traffic.check_events(traffic.written)
    return f"kubeadm {version} grows a cluster to three members and shrinks it, during {len(traffic.written)} writes"
