"""Follows docs/deployment.md with helm, kube-apiserver and kube-controller-manager. The pods run under Docker."""

import json
import os
import shutil
import textwrap
from pathlib import Path

from check_kubernetes import ApiServer, create_certificates, start_controllers
from containers import IMAGE, ROOT, build_image, docker, own_network
from launcher import Command, wait_for
from pods import Pods
from support import Cluster, Context, execute, expect

CHART = ROOT / "contrib/helm"
NAMESPACE = "shop"
DEFAULTS = f"image={IMAGE},resources.limits.memory=512Mi"


def helm_program(context: Context) -> Path:
    return context.conda("helm", "kubernetes-helm=4") / "helm"


def check_rendering(context: Context) -> None:
    helm = helm_program(context)
    copy = context.directory / "contrib"
    shutil.copytree(ROOT / "contrib", copy)
    execute(["bash", copy / "manifests.sh"], environment={"PATH": f"{helm.parent}:{os.environ['PATH']}"})
    execute(["diff", "--recursive", ROOT / "contrib", copy])
    values = f"--set={DEFAULTS},tls.certManager.enabled=true,monitoring.tokenSecret=token,backup.enabled=true"
    execute([helm, "lint", "--strict", CHART, values])
    monitoring = execute([helm, "template", CHART, values, "--show-only=templates/monitoring.yaml"])
    (copy / "rules.yml").write_text(textwrap.dedent(monitoring.split("\nspec:\n")[-1]))
    execute(["promtool", "check", "rules", copy / "rules.yml"])


class Release:
    def __init__(self, pods: Pods, name: str, values: str) -> None:
        self.pods = pods
        self.name = name
        self.helm("install", f"--set={DEFAULTS},{values}", "--wait", "--wait-for-jobs")

    def helm(self, action: str, *options: str, code: int = 0) -> str:
        context = self.pods.network.context
        chart = [] if action == "rollback" else [CHART]
        command: Command = [helm_program(context), action, self.name, *chart, f"--namespace={NAMESPACE}", *options]
        return execute([*command, "--kubeconfig=kubeconfig", "--timeout=3m"], code=code, cwd=context.directory)

    def upgrade(self, values: str) -> None:
        self.helm("upgrade", "--reuse-values", f"--set={values}", "--wait", "--wait-for-jobs")

    def refuses(self, values: str, words: str) -> None:
        error = self.helm("upgrade", "--reuse-values", f"--set={values}", code=1)
        expect(words in error, True, f"whether {error!r} says {words!r}")

    def run(self, *command: str) -> str:
        return docker("exec", self.pods.network.id(f"{self.name}-1"), *command)

    def check(self, tolerated: int) -> None:
        self.pods.network.wait_for_status(f"{self.name}-1", f"tolerated failures: {tolerated}")
        expect(self.run("quorate", "get", "app/key"), "kept", "the key")


def use_etcd_port(context: Context, release: Release) -> None:
    token = json.loads(release.run("quorate", "user", "add", "app", "--write", "", "--json"))["token"]
    (context.directory / "trusted.crt").write_text(release.run("cat", "/etc/quorate/certificates/ca.crt"))
    mounts = [f"-v{context.etcd_program('etcdctl')}:/etcdctl:ro", f"-v{context.directory}/trusted.crt:/ca.crt:ro"]
    etcdctl = ["run", "--rm", f"--network={release.pods.network.name}", *mounts, "--entrypoint=/etcdctl", IMAGE]
    etcdctl += [f"--endpoints=https://{release.name}-client.{NAMESPACE}.svc:2379", "--cacert=/ca.crt", "put", "a", "b"]
    expect(docker(*etcdctl, f"--user=app:{token}"), "OK", "a put with a user")
    expect("user name is empty" in docker(*etcdctl, code=1), True, "whether a put needs a user")


def lose_two_volumes(release: Release) -> None:
    pods = release.pods
    for node in (2, 3):
        pods.api.call("DELETE", f"{pods.path}/persistentvolumeclaims/data-db-{node}")
    wait_for("the end of the claims", lambda: pods.api.count(f"{pods.path}/persistentvolumeclaims") == 2)
    pods.api.call("DELETE", f"{pods.path}/pods?labelSelector=apps.kubernetes.io/pod-index+in+(2,3)")
    pods.network.wait_for_status("db-1", "recover --data DIR` on n1", code=1)
    expect(pods.passes(pods.objects("pods")["db-2"], "livenessProbe"), True, "whether a waiting node is alive")
    release.upgrade("recover.node=1")
    release.upgrade("recover.confirm=true")
    release.upgrade("recover.node=0,recover.confirm=false")


def run(context: Context) -> str:
    check_rendering(context)
    build_image(context)
    create_certificates(context)
    tls = 'certificate = "tls.crt"\nkey = "tls.key"\nclient_authority = "ca.crt"\ntrust_certificates = true\n'
    api = ApiServer(context, "api", list(Cluster(context, etcd=tls).etcd.values()))
    start_controllers(context, api)
    labels = {"pod-security.kubernetes.io/enforce": "restricted"}
    api.call("POST", "/api/v1/namespaces", {"metadata": {"name": NAMESPACE, "labels": labels}})
    with own_network(context) as network, Pods(api, network, NAMESPACE) as pods:
        release = Release(pods, "db", "shards=2")
        release.run("quorate", "put", "app/key", "kept")
        # This restarts one pod after the other.
        release.upgrade("etcd.enabled=true,backup.enabled=true,config.etcd=keep_revisions = 1000")
        release.check(1)
        use_etcd_port(context, release)
        lose_two_volumes(release)
        release.check(1)
        release.upgrade("size=5")
        release.check(2)
        release.refuses("size=3", "more voters")
        release.refuses("size=6", "size")
        release.refuses("shards=3", "shards is fixed")
        release.refuses("tls.certManager.enabled=true", "a new authority")
        release.refuses("restore.claim=db-backups,restore.file=x", "needs a new cluster")
        release.refuses("storage.size=20Gi", "edit their claims")
        release.refuses("tls.hosts={other}", "fixed hosts")
        claim = pods.objects("persistentvolumeclaims")["db-backups"]
        backup = max(pods.directory(claim["metadata"]["uid"]).glob("*.backup"))
        copy = Release(pods, "copy", f"size=1,restore.claim=db-backups,restore.file={backup.name}")
        copy.upgrade("size=3")
        expect("must-not-shrink" in copy.helm("rollback", "1", code=1), True, "whether a rollback is refused")
        copy.check(1)
    return "installed, upgraded, backed up, recovered, grown and restored"
