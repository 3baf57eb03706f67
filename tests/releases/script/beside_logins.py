"""Runs a release beside the present program while logins are on: clients, a backup, and upgrades."""

import contextlib
import json
from collections.abc import Iterator, Sequence

from cluster import Cluster, Program, expect, wait_for
from etcd import Json
from load import Load
from login_load import NATIVE_KEY, PORT_NAME, Credentials, LoginLoad, Port, Result, exchange, log_in, request
from recording import Login

ROOT, APP, REMOVED = Login("root", "toor"), Login("app", "pä:ß word"), Login("removed", "secret")


def check(old: Program, new: Program) -> None:
    for clients, nodes in ((old, new), (new, old)):
        use_passwords(clients, nodes)
        print(f"ok: clients of {clients.name} with passwords at nodes of {nodes.name}", flush=True)
    restore_backup(old, new)
    print(f"ok: a backup of {old.name} with logins, restored by {new.name}", flush=True)
    for nodes_count, shards in ((1, 1), (3, 1), (3, 3)):
        calls = upgrade(old, new, nodes_count, shards)
        print(f"ok: upgrade from {old.name} with logins, {calls}, nodes: {nodes_count}, shards: {shards}", flush=True)


@contextlib.contextmanager
def as_user(cluster: Cluster, login: Login) -> Iterator[None]:
    before = cluster.environment
    cluster.environment = before | login.variables
    yield
    cluster.environment = before


def add_ports(cluster: Cluster, shards: int) -> list[Port]:
    etcd = cluster.add_etcd_port(PORT_NAME, "password_cost = 4\n")
    addresses = {"etcd": etcd, "main": cluster.addresses, "HTTP": cluster.add_http_port()}
    return [Port(kind, node, each[node - 1], shards) for kind, each in addresses.items() for node in cluster.nodes]


def turn_logins_on(cluster: Cluster, program: Program) -> None:
    """Adds `ROOT` and `APP` with the commands of the program."""
    cluster.run(program, "put", "secret", "of root")
    cluster.run(program, "put", NATIVE_KEY, "value")
    cluster.run(program, "user", "add", ROOT.name, "--admin", "--password", stdin=ROOT.password)
    cluster.run(program, "user", "add", APP.name, "--password", stdin=APP.password)
    for command in (
        "role add app",
        f"role grant app readwrite {NATIVE_KEY} --prefix",
        "role grant app readwrite load/ --prefix",
        "user grant app app",
        "user logins on",
    ):
        cluster.run(program, *command.split())


def expect_rights(cluster: Cluster, program: Program) -> None:
    """Checks what `turn_logins_on` has set up."""

    def expect_denial(*words: str) -> None:
        done = cluster.attempt(program, *words)
        expect((done.returncode, done.stdout), (1, ""), f"`{' '.join(words)}` of {program.name} ({done.stderr})")

    with as_user(cluster, ROOT):
        expect(cluster.run(program, "get", "secret"), "of root", "the key of root")
        expect(sorted(cluster.json(program, "user", "list")), [APP.name, ROOT.name], "the users")
        expect(cluster.json(program, "user", "logins"), {"logins": True}, "the state of logins")
    with as_user(cluster, APP):
        expect(cluster.run(program, "put", "load/a", "one"), "version 1\n", "a permitted put")
        expect(cluster.run(program, "range", "--prefix", "load/"), "load/a\tone\n", "a permitted range")
        expect_denial("get", "secret")
        expect_denial("user", "remove", ROOT.name)
    with as_user(cluster, Login(ROOT.name, "wrong")):
        expect_denial("get", "secret")
    expect_denial("get", "secret")


def use_passwords(clients: Program, nodes: Program) -> None:
    with Cluster(groups=[1]) as cluster:
        cluster.start(nodes)
        turn_logins_on(cluster, clients)
        expect_rights(cluster, clients)
        with as_user(cluster, ROOT):
            cluster.run(clients, "user", "passwd", APP.name, stdin="other")
            expect(cluster.json(clients, "backup", "backup")["users"], 2, f"users in a backup of {clients.name}")
        with as_user(cluster, Login(APP.name, "other")):
            cluster.run(clients, "get", "load/a")


def restore_backup(old: Program, new: Program) -> None:
    with Cluster(groups=[1]) as source, Cluster(groups=[1], shards=2) as target:
        source.start(old)
        target.start(new)
        turn_logins_on(source, old)
        with as_user(source, ROOT):
            source.run(old, "backup", "backup")
        target.wait_until_healthy(new)
        target.run(new, "restore", str(source.directory / "backup"))
        expect_rights(target, new)


def administer(port: Port, path: str, body: Json) -> None:
    token = wait_for("a login of root", lambda: log_in(port.address, ROOT)[1])
    status, answer = request(port.address, f"/v3/auth/{path}", body, token)
    expect(status, 200, f"status of {path} ({answer!r})")


def add_administrator(ports: Sequence[Port], login: Login) -> str:
    """Returns its token, when every port has served a read with it."""
    administer(ports[0], "user/add", login._asdict())
    administer(ports[0], "user/grant", {"user": login.name, "role": "root"})
    token = wait_for("a login", lambda: log_in(ports[0].address, login)[1])
    wait_for_result(ports, token, Result.SERVED)
    return token


def wait_for_result(ports: Sequence[Port], credentials: Credentials, result: Result) -> None:
    """A release may acknowledge a change of users before all its nodes know of it."""
    wait_for(f"{result} at all ports", lambda: all(port.call(credentials, False) is result for port in ports))


def add_strangers(cluster: Cluster, program: Program, ports: Sequence[Port]) -> dict[str, Credentials]:
    """Returns credentials that were never valid, and credentials of removed users."""
    token = add_administrator(ports, REMOVED)
    with as_user(cluster, ROOT):
        own_token = cluster.json(program, "user", "add", "with-token", "--admin")["token"]
        wait_for_result(ports, own_token, Result.SERVED)
        for name in (REMOVED.name, "with-token"):
            cluster.run(program, "user", "remove", name)
    strangers: dict[str, Credentials] = {
        "no token": "",
        "a wrong token": "0" * 64,
        "the password of a removed user": REMOVED,
        "the login of a removed user": token,
        "the token of a removed user": own_token,
    }
    for credentials in strangers.values():
        wait_for_result(ports, credentials, Result.REFUSED)
    return strangers


def wait_for_highest_level(cluster: Cluster, program: Program, credentials: Credentials) -> None:
    """Waits until all nodes use the highest feature level that they support."""
    nodes = json.loads(cluster.attempt(program, "status", "--json").stdout)["nodes"]
    expect([node["error"] for node in nodes if not node["up"]], [], "errors in `status` while the level rises")
    highest = min(node["status"]["level"] for node in nodes)

    def is_used(address: str) -> bool:
        match exchange(address, credentials, 1, {"Admin": "Cluster"}):
            case {"Response": {"result": {"Ok": {"Admin": {"Cluster": {"level": level}}}}}}:
                return bool(level == highest)
        return False

    wait_for(f"feature level {highest}", lambda: all(map(is_used, cluster.addresses)))


def upgrade(old: Program, new: Program, nodes: int, shards: int) -> str:
    """Restarts one node after the other, while a user works and strangers try to. Describes the calls."""
    with Cluster(groups=[1] * nodes, shards=shards) as cluster:
        ports = add_ports(cluster, shards)
        cluster.start(old)
        cluster.wait_until_healthy(old)
        turn_logins_on(cluster, old)
        # The port hashes them with a low cost. Each wrong password takes as long as that of root.
        for login in (APP, ROOT):
            administer(ports[0], "user/changepw", login._asdict())
        strangers = add_strangers(cluster, old, ports)
        leaving = {node: Login(f"leaving-{node}", "secret") for node in cluster.nodes}
        tokens = {node: add_administrator(ports, login) for node, login in leaving.items()}
        cluster.environment |= APP.variables
        load = Load(cluster, commands=[old, new], streams=[old, new], pause_s=0.3)
        with LoginLoad(ports, APP, strangers) as calls, load:
            calls.wait_for_progress(cluster.nodes)
            for node in cluster.nodes:
                cluster.stop(node)
                if others := [port for port in ports if port.node != node]:
                    # The data of the stopped node still has this user.
                    administer(others[0], "user/delete", {"name": leaving[node].name})
                    wait_for_result(others, tokens[node], Result.REFUSED)
                    strangers[f"the login of a user that was removed while n{node} was down"] = tokens[node]
                    load.wait_for_progress(2)
                # Only a new feature level may end tokens.
                calls.token_may_end = node == nodes
                cluster.start(new, node)
                cluster.wait_until_healthy(old)
                calls.wait_for_progress(cluster.nodes)
            wait_for_highest_level(cluster, new, APP)
            calls.wait_for_progress(cluster.nodes)
            load.wait_for_progress(2)
        load.expect_no_errors()
        load.expect_exactly_once(new)
        cluster.expect_equal_replicas(new)
        served, refused = calls.counts[Result.SERVED] + len(load.acknowledged), calls.counts[Result.REFUSED]
        return f"{served} calls of a user served, {refused} of strangers refused"
