"""Makes mistaken and correct upgrades of the chart, while an application keeps writing."""

import base64
import json
import re
import textwrap
from concurrent.futures import ThreadPoolExecutor

from containers import IMAGE, ROOT, attempt, docker, inspect, manual_block
from helm import CHART, DEFAULTS, NAMESPACE, Release, kubernetes, parent_chart
from launcher import Failure, wait_for
from support import Context, execute, expect, expect_words

# The commit of 0.5.0.
FIRST_CHART = "32633a6"
NODES = {"db-1", "db-2", "db-3"}
TYPO = 'config.log=levle = "debug"'
# Each prints its counter, and ends at the first failure.
COUNT = "while quorate incr app/$0 --timeout 30s ${QUORATE_FENCE:+--fence $QUORATE_FENCE}; do sleep 0.5; done"
PROGRAMS = {
    "writer": ["sh", "-c", COUNT, "writer"],
    "holder": ["quorate", "lock", "app/lock", "--", "sh", "-c", COUNT, "holder"],
}


class Application:
    """A writer and a lock holder, in pods that know only the lines from the notes."""

    def __init__(self, release: Release, notes: str) -> None:
        self.release = release
        pods = release.pods
        lines = textwrap.dedent(notes.split("your application:\n\n")[1].split("\n\n")[0]).strip()
        expect(lines, manual_block("envFrom").strip(), "the lines of the notes")
        node = pods.objects("pods")["db-1"]["spec"]
        for name, command in PROGRAMS.items():
            fields = {key: node["containers"][0][key] for key in ("name", "image", "securityContext", "resources")}
            own = "".join(f"{key}: {json.dumps(it)}\n    " for key, it in (fields | {"command": command}).items())
            spec = lines.replace("envFrom", own + "envFrom")
            spec += "\nrestartPolicy: Never\nautomountServiceAccountToken: false"
            spec += f"\nsecurityContext: {json.dumps(node['securityContext'])}"
            pod = f"metadata: {{name: {name}, labels: {{app: shop}}}}\nspec:\n{textwrap.indent(spec, '  ')}"
            pods.api.call("POST", f"{pods.path}/pods", pod.encode())
        wait_for("the application", lambda: PROGRAMS.keys() <= set(pods.started.values()))
        self.check()

    def count(self, name: str) -> int:
        container = self.release.pods.network.id(name)
        log = attempt("logs", container)
        if not inspect(container)["State"]["Running"]:
            raise Failure(f"the {name} has ended: {log.stderr}")
        counts = [int(line) for line in log.stdout.split()]
        expect(counts, list(range(1, len(counts) + 1)), f"the counts of the {name}")
        return len(counts)

    def check(self) -> int:
        """Waits for further writes, and returns their total."""
        before = {name: self.count(name) for name in PROGRAMS}
        wait_for("writes", lambda: all(self.count(name) > count + 1 for name, count in before.items()))
        return sum(before.values())


def expect_host(release: Release, host: str) -> None:
    """Connects to each node under this name, with the authority that the application has."""
    trusted = release.context.directory / "trusted.crt"
    trusted.write_text(docker("exec", release.pods.network.id("writer"), "cat", "/var/run/quorate/ca.crt"))
    for node in NODES:
        connect = ["openssl", "s_client", "-connect", f"{release.pods.address(node)}:7201"]
        execute([*connect, "-CAfile", trusted, "-verify_hostname", host, "-verify_return_error"])


def correct_first_installation(release: Release) -> str:
    """Follows the refusals after a wrong image and a wrong `spreadOver`. Returns the notes."""
    values = f"--set={DEFAULTS},users.shop.write={{app/}}"
    expect_words(release.refusal("install", values, "--set=image=missing,checks.timeoutSeconds=3"), "image-must-start")
    release.helm("upgrade", values, "--set=spreadOver=one-machine", "--no-hooks")
    wait_for("the pods", lambda: release.pods.objects("pods").keys() >= NODES)
    override, deletion = re.findall("`(.*?)`", release.refusal("upgrade", values))
    with ThreadPoolExecutor() as pool:
        upgrade = pool.submit(release.helm, "upgrade", values, "--wait", *override.split())
        path = f"/apis/apps/v1/namespaces/{NAMESPACE}/statefulsets/db"
        wait_for("the new template", lambda: release.pods.api.call("GET", path)["status"]["observedGeneration"] > 1)
        release.operate([*deletion.split(), "--ignore-not-found"])
        return upgrade.result()


def check_in_argo(release: Release, values: str, result: str = "failed") -> str:
    """Runs the hooks that Argo CD runs first, and returns the log of the check."""
    hooks = release.helm("template", f"--set={DEFAULTS},{values}", "--show-only=templates/hooks.yaml")
    jobs = release.operate(["kubectl", "create", "--output=name", "-f", "-"], hooks).split()
    [check] = [job for job in jobs if "check" in job]
    release.operate(["kubectl", "wait", f"--for=condition={result}", "--timeout=3m", check])
    log = release.log(check.partition("/")[2])
    release.operate(["kubectl", "delete", *jobs])
    return log


def with_a_pod_down(release: Release) -> None:
    pods = release.pods
    pods.down.add("db-1")
    wait_for("db-1 to fail", lambda: "db-1" not in pods.ready())
    release.refuses("podLabels.new=label", "not ready: db-1.")
    expect_words(release.refusal("rollback", "2"), "cannot spare a node")
    # As the refusal says, this ends helm's state pending-rollback.
    release.helm("rollback", "3", "--no-hooks")
    # This is what --atomic does after a refusal. It changes no node.
    release.helm("rollback", "3")
    expect_words(check_in_argo(release, "podLabels.new=label"), "checks.allowUnhealthy=true")
    expect_words(check_in_argo(release, "checks.allowUnhealthy=true,size=1"), "cannot shrink")
    expect_words(check_in_argo(release, "checks.allowUnhealthy=true,shards=2"), "created with shards = 1")
    # These replace no pod.
    for values, has_user in (
        ("users.leaked.admin=true", True),
        ("users.leaked=false,networkPolicy.enabled=false", False),
    ):
        release.helm("upgrade", "--reuse-values", f"--set={values}")
        users = docker("exec", pods.network.id("db-2"), "quorate", "user", "list")
        expect("leaked" in users, has_user, f"whether the user exists after {values}")
    check_in_argo(release, "tls.secret=db-certificates", "complete")
    pods.down.clear()
    wait_for("db-1", lambda: pods.ready() == NODES)


def as_a_dependency(release: Release) -> None:
    """No pod of this release is ever ready."""
    release.chart = parent_chart(release.context.directory)
    release.helm("install", "--no-hooks", "--set=store.image=missing")
    upgrade = ("upgrade", "--no-hooks", "--reuse-values")
    release.helm(*upgrade, "--set=version=2")
    override, _ = re.findall("`(.*?)`", release.helm(*upgrade, "--set=store.image=other", code=1))
    release.helm(*upgrade, "--set=store.image=other", *override.split())


def with_an_unchecked_typo(release: Release, application: Application) -> None:
    pods = release.pods
    release.helm("upgrade", "--reuse-values", f"--set={TYPO}", "--no-hooks")
    wait_for("db-3 to fail", lambda: "db-3" not in pods.ready())
    wait_for("the new file", lambda: "levle" in release.run("cat", "/etc/quorate/config/cluster.toml"))
    docker("restart", "--time=0", pods.network.id("db-1"))
    application.check()
    release.helm("rollback", "--wait")


def change_users(release: Release) -> None:
    def users() -> dict[str, object]:
        return dict(json.loads(release.run("quorate", "user", "list", "--json")))

    def state() -> object:
        number = json.loads(release.run("quorate", "node", "list", "--json"))["map"]
        return number, release.pods.objects("secrets")["db-user-shop"]["data"], release.nodes()

    read = ["exec", release.pods.network.id("writer"), "quorate", "range", "--prefix", "config/"]
    release.run("quorate", "user", "add", "manual")
    release.refuses("users.manual.admin=true,checks.allowUnhealthy=true", "added in another way")
    release.refuses("users.shop.tokenSecret=missing", "must exist")
    release.refuses("users.shop.tokenSecret=db-user-shop", "another name")
    expect_words(attempt(*read).stderr, "may not")
    release.upgrade("users.shop.read={config/},users.other.jobs=true")
    docker(*read)
    expect(users().keys(), {"admin", "manual", "other", "shop"}, "the users")
    before = state()
    release.upgrade("size=3")
    expect(state(), before, "the state after a repetition")
    check_rollback_of_tokens(release)
    release.upgrade("users.other=false")
    expect(users().keys(), {"admin", "manual", "shop"}, "the users")


def check_rollback_of_tokens(release: Release) -> None:
    """A rollback revives neither a replaced token nor that of a removed user."""

    def token() -> str:
        return base64.b64decode(release.pods.objects("secrets")["db-user-other"]["data"]["token"]).decode()

    def works(token: str) -> bool:
        variables = ["env", f"QUORATE_TOKEN={token}", "QUORATE_CERTIFICATES=/etc/quorate/certificates/ca.crt"]
        return attempt("exec", release.pods.network.id("db-1"), *variables, "quorate", "user", "list").returncode == 0

    for removes in (False, True):
        leaked = token()
        expect(works(leaked), True, "the token before its replacement")
        if not removes:
            release.operate(["kubectl", "delete", "secret", "db-user-other"])
        release.upgrade("users.other=false" if removes else "size=3")
        release.helm("rollback", "--wait", "--wait-for-jobs")
        expect((works(leaked), works(token())), (False, True), "the old and the new token after a rollback")


def run(context: Context) -> str:
    with kubernetes(context) as pods:
        release = Release(pods, "db")
        application = Application(release, correct_first_installation(release))
        release.refuses(TYPO, "levle")
        release.refuses("image=missing,checks.timeoutSeconds=3", "image-must-start")
        release.refuses("tls.secret=missing", "a secret is missing")
        with_a_pod_down(release)
        application.check()
        release.upgrade("tls.hosts={db.example.com}")
        expect_host(release, "db.example.com")
        release.helm("rollback", "3", "--wait")
        application.check()
        change_users(release)
        with_an_unchecked_typo(release, application)
        expect(pods.ready(), NODES, "the ready pods")
        as_a_dependency(Release(pods, "parent"))
        return f"a lock and {application.check()} writes have survived"


def run_from_first_chart(context: Context) -> str:
    archive = context.directory / "chart.tar"
    execute(["git", "archive", f"--output={archive}", FIRST_CHART, "contrib/helm"], cwd=ROOT)
    execute(["tar", "-xf", archive], cwd=context.directory)
    with kubernetes(context) as pods:
        release = Release(pods, "db")
        release.chart = context.directory / "contrib/helm"
        release.install(f"image={IMAGE}")
        release.run("quorate", "put", "app/key", "kept")
        release.chart = CHART
        application = Application(release, release.upgrade("users.shop.write={app/}"))
        release.refuses("tls.hosts={db.example.com}", "Change the authority")
        steps = manual_block("db-old").replace("NAMESPACE", NAMESPACE).replace("contrib/helm", str(CHART))
        steps = steps.replace("kubectl exec db-1 --", f"docker exec {pods.network.id('db-1')}")
        preparation, helm, upgrades = steps.replace("quorate cert", f"{context.binary} cert").partition("helm upgrade")
        release.operate(["sh", "-ec", preparation])
        release.refuses("tls.secret=db-new", "do not trust each other")
        release.operate(["sh", "-ec", helm + upgrades])
        expect_host(release, "db.example.com")
        release.check(1)
        return f"a lock and {application.check()} writes have survived a new authority"
