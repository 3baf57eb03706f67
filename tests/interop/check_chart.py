"""Follows docs/deployment.md through the life of a release: backups, a recovery, growth and restores."""

import json
import os
import shutil
import textwrap

from containers import IMAGE, ROOT, docker, manual_block
from helm import CHART, DEFAULTS, NAMESPACE, Release, backup_names, helm_program, kubernetes, parent_chart
from launcher import wait_for
from support import Context, execute, expect, expect_words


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
    expect_words(execute([helm, "template", CHART, values, "--show-only=templates/backup.yaml"]), "Prune=false")
    hooks = execute([helm, "template", CHART, values, "--show-only=templates/hooks.yaml"])
    expect(hooks.count("argocd.argoproj.io/hook: PreSync"), hooks.count("kind: Job"), "the checks that Argo CD runs")
    sidecars = (
        "podLabels.inject=all,podAnnotations.inject=all,jobPods.labels.inject=none,jobPods.annotations.inject=none"
    )
    rendered = execute([helm, "template", CHART, values, f"--set={sidecars}"]).replace('"', "").replace(": ", ":")
    expect((rendered.count("inject:all"), "inject:none" in rendered), (2, True), "the pods with sidecars")
    expect_words(execute([helm, "template", CHART, values, "--set=users.app.jobs=true"], code=1), "tokenSecret")


def check_values(context: Context) -> None:
    """Checks what Argo CD sees of a change, and the values that no part with pods uses."""
    helm = helm_program(context)

    def render(values: str, code: int = 0) -> str:
        return execute([helm, "template", CHART, f"--set={DEFAULTS},tls.secret=own,{values}"], code=code)

    def without_hooks(values: str) -> list[str]:
        return [part for part in render(values).split("\n---\n") if "helm.sh/hook:" not in part]

    for before, change in (
        ("users.shop.tokenSecret=own", "users.shop.admin=true"),
        ("users.shop.tokenSecret=own", "users.shop.tokenSecret=other"),
        ("recover.node=1", "recover.node=2"),
        ("recover.node=1", "recover.confirm=true"),
    ):
        expect(without_hooks(before) != without_hooks(f"{before},{change}"), True, f"whether Argo CD sees {change}")
    hooks = execute([helm, "template", parent_chart(context.directory), "--set=store.image=a,store.tls.secret=own"])
    expect_words(hooks, "set store.checks.allowUnhealthy=true")
    expect_words(render("monitoring.tokenSecret=token,monitoring.maxBackupAgeHours=170"), "170 * 3600")
    bucket = "backup.enabled=true,backup.url=s3://bucket,bucket.serviceAccount=own"
    expect(render(bucket).count("serviceAccountName"), 3, "the pods with access: two that back up, and one that lists")
    expect_words(render(f"{bucket},backup.claim=own", code=1), "either backup.claim or backup.url")
    expect_words(render("backup.url=/mnt/backups", code=1), "backup/url")
    archive = "archive.enabled=true,archive.url=s3://bucket,bucket.serviceAccount=own"
    expect(render(archive).count("serviceAccountName"), 1, "the pods with access: the follower")
    expect_words(render(f"{archive},archive.claim=own", code=1), "either archive.claim or archive.url")
    expect_words(render("archive.keepFor=week", code=1), "archive/keepFor")
    expect_words(render("holdLevel=6", code=1), "holdLevel")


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


def restore(copy: Release, backup: str) -> None:
    values = "size=1,users.shop.write={app/},restore.claim=db-backups"
    expect_words(copy.refusal("install", f"--set={DEFAULTS},{values},restore.file=typo"), backup)
    copy.helm("uninstall")
    copy.install(f"{values},restore.file={backup}")
    copy.helm("uninstall", "--wait", "--cascade=foreground")
    copy.install(f"{values},restore.file={backup},tls.hosts={{copy.example.com}}")
    certificate = copy.run("cat", "/etc/quorate/certificates/tls.crt")
    expect_words(execute(["openssl", "x509", "-text"], certificate), "DNS:copy.example.com")
    copy.upgrade("size=3")
    expect_words(copy.refusal("rollback", "1"), "must-not-shrink")
    copy.check(1)
    copy.helm("uninstall")


def apply_rendered(release: Release) -> None:
    """Restores without helm's state, and then changes the specs of all jobs."""
    token = os.urandom(32).hex()
    release.operate(["kubectl", "create", "secret", "generic", "own", f"--from-literal=token={token}"])
    values = f"--set={DEFAULTS},size=1,tls.secret=db-certificates,restore.claim=db-backups,restore.file=latest"
    values += ",users.shop.write={app/},users.shop.tokenSecret=own"
    as_user = ["env", f"QUORATE_TOKEN={token}", "QUORATE_CERTIFICATES=/etc/quorate/certificates/ca.crt", "quorate"]
    for count in ("1", "2"):
        rendered = release.helm("template", values, f"--set-string=podLabels.round={count}")
        applied = release.operate(["kubectl", "apply", "--output=name", "-f", "-"], rendered).split()
        # kubectl starts the checks together with the nodes.
        jobs = [name for name in applied if name.startswith("job") and "check" not in name]
        release.operate(["kubectl", "wait", "--for=condition=complete", "--timeout=5m", *jobs])
        release.operate(["kubectl", "rollout", "status", "--timeout=5m", f"statefulset/{release.name}"])
        release.check(0)
        expect(release.run(*as_user, "incr", "app/count"), count, "the counter")


def run(context: Context) -> str:
    check_rendering(context)
    check_values(context)
    with kubernetes(context) as pods:
        release = Release(pods, "db")
        release.install("shards=2,users.shop.write={app/}")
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
        release.operate(["sh", "-ec", manual_block("--from=cronjob")])
        backup = backup_names(release.log("backups"))[-1]
        release.helm("uninstall")
        restore(Release(pods, "copy"), backup)
        apply_rendered(Release(pods, "plain"))
    return "installed, upgraded, backed up, recovered, grown and restored"
