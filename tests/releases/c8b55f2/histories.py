"""Random histories in the protocol of c8b55f2."""

import json
import random
import shutil
import time
from typing import Any

from cluster import Cluster, Program, expect, wait_for
from first_protocol import Connection, Conversation

DAY_MS = 24 * 3600 * 1000
GROUPS = (1, 2)
KEYS = [f"b:{key}" for key in ("", "a", "a/1", "a/2", "a0", "b", "b\x00", "k\xff", "k\xff\xff", "\xff", "\xff\x00")]
SETTINGS = f"""
[storage]
segment_bytes = 1048576
snapshot_after_log_bytes = 65536
keep_log_entries = 0
# A leader without followers must lead long enough to get entries.
[raft]
election_timeout_min_ms = 1500
election_timeout_max_ms = 3000
[limits]
session_ttl_ms = {DAY_MS}
"""


def old_cluster(groups: int = 1, extra: str = "") -> Cluster:
    """Returns a cluster with a configuration for c8b55f2."""
    cluster = Cluster()
    text = f'[cluster]\nid = "first"\ngroups = {groups}\n'
    for node, address in zip(cluster.nodes, cluster.addresses, strict=True):
        text += f'[[cluster.nodes]]\nid = {node}\naddress = "{address}"\n'
    cluster.config.write_text(text + SETTINGS + extra)
    return cluster


def put(key: str, value: str = "b:", lifetime: Any = "Forever") -> Any:
    return {"Change": {"Put": {"key": key, "value": value, "lifetime": lifetime}}}


class Client:
    """Sends random commands in one session. With `timed`, some of them use locks or expire within milliseconds."""

    def __init__(self, conversation: Conversation, rng: random.Random, group: int = 1, timed: bool = False) -> None:
        self.conversation, self.rng, self.group, self.timed = conversation, rng, group, timed
        self.session = conversation.write("OpenSession", group=group)["Ok"]["Kv"]["Session"]["session"]
        self.commands: list[Any] = []
        self.leases: list[str] = []
        self.revoked: list[str] = []
        self.acked_below = 1

    def send(self, command: Any) -> Any:
        self.commands.append(command)
        return self.repeat(len(self.commands))

    def repeat(self, seq: int) -> Any:
        stamp = {"session": self.session, "seq": seq, "acked_below": self.acked_below}
        return self.conversation.write(self.commands[seq - 1], stamp, self.group)

    def step(self) -> None:
        rng = self.rng
        self.acked_below = max(self.acked_below, len(self.commands) - rng.randrange(40, 60))
        match rng.randrange(20):
            case 0:
                self._granted(self.send({"GrantLease": {"ttl_ms": self._ttl_ms(500)}}))
            case 1 if self.leases:
                self.send({"RenewLease": {"lease": rng.choice(self.leases + self.revoked)}})
            case 2 if len(self.leases) > 3:
                self.revoked.append(self.leases.pop(rng.randrange(len(self.leases))))
                self.send({"RevokeLease": {"lease": rng.choice(self.revoked[-2:])}})
                self.send({"RevokeLease": {"lease": self.revoked[-1]}})
            case 3 if self.commands:
                self.repeat(rng.randint(max(1, self.acked_below - 10), len(self.commands)))
            case 4:
                self.send("KeepAlive")
            case 5 | 6 if self.timed:
                claim = {"lock": f"b:lock{rng.randrange(3)}", "owner": f"b:owner{rng.randrange(6)}"}
                self._granted(self.send({"Claim": {**claim, "ttl_ms": self._ttl_ms(500), "queue": rng.random() < 0.7}}))
            case 7 | 8 | 9 | 10:
                self.send({"Batch": [self._change(self.leases) for _ in range(rng.randrange(5))]})
            case _:
                self.send({"Change": self._change(self.leases + self.revoked[-1:])})

    def _ttl_ms(self, short: int) -> int:
        return short if self.timed and self.rng.random() < 0.4 else DAY_MS

    def _granted(self, result: Any) -> None:
        for reply in result.get("Ok", {}).get("Kv", {}).values():
            if reply["lease"] not in self.leases:
                self.leases.append(reply["lease"])

    def _change(self, leases: list[str]) -> Any:
        rng = self.rng
        key, value = rng.choice(KEYS), "b:" + rng.randbytes(rng.randrange(4)).decode("latin-1")
        condition = rng.choice(["Any", "Any", "Any", "Absent", {"Version": rng.randrange(4)}])
        match rng.randrange(8):
            case 0:
                return {"Delete": {"key": key, "expect": condition}}
            case 1:
                return {"Check": {"key": key, "expect": condition}}
            case 2 | 3:
                return {"Append": {"key": key, "value": value, "expect": condition}}
            case 4 if self.timed and leases:
                token = self.conversation.with_ids(rng.choice(leases))["index"]
                return {"Fence": {"lock": f"b:lock{rng.randrange(3)}", "token": token}}
        lifetimes = ["Forever", {"Ttl": self._ttl_ms(rng.randrange(30))}, *({"Lease": lease} for lease in leases[-2:])]
        return {"Put": {"key": key, "value": value, "expect": condition, "lifetime": rng.choice(lifetimes)}}


def lead(cluster: Cluster, old: Program, group: int, node: int) -> None:
    def leads() -> bool:
        cluster.attempt(old, "leader", "transfer", "--to", str(node), "--group", str(group))
        status = Connection(cluster.addresses[node - 1]).ask(group, {"Admin": "Status"})["Ok"]["Admin"]["Status"]
        return bool(status["groups"][group - 1]["role"] == "leader")

    wait_for(f"n{node} to lead group {group}", leads)


def leave_uncommitted(cluster: Cluster, old: Program, node: int, group: int, commands: list[Any]) -> None:
    """Appends entries to the log of a leader that has just lost its followers, and kills it."""
    connection, conversation = Connection(cluster.addresses[node - 1]), Conversation(cluster)

    def last() -> int:
        status = Connection(cluster.addresses[node - 1]).ask(group, {"Admin": "Status"})["Ok"]["Admin"]["Status"]
        return int(status["groups"][group - 1]["last"])

    before = last()
    for number, command in enumerate(commands):
        body = {"Write": {"command": conversation.to_wire(command)}}
        connection.send({"Request": {"id": number, "group": group, "body": body}})
    wait_for(f"uncommitted entries at n{node} of {old.name}", lambda: last() >= before + len(commands))
    time.sleep(0.2)
    cluster.kill(node)


def make_data(cluster: Cluster, old: Program, seed: int, length: int) -> dict[str, Any]:
    """Leaves the data directories of a killed cluster with two groups, and returns what c8b55f2 finds in them.

    The logs differ. In group 1, that of n1 is the longest, but lacks the last acknowledged write, and ends with
    entries of an earlier term that were never committed. In group 2, that of n3 is the newest. Job 1 was
    collected, and job 2 was not.
    """
    settings = cluster.config.read_text()
    cluster.config.write_text(settings + "[mapreduce]\nenabled = true\n")
    cluster.start(old)
    cluster.wait_until_healthy(old)
    (cluster.directory / "words").write_text("to be or not to be\n")
    cluster.run(old, "mr", "submit", "wc", "--input", "words", "--output", "collected")
    cluster.run(old, "mr", "submit", "wc", "--input", "words", "--output", "uncollected", "--detach")
    wait_for("job 2", lambda: "succeeded" in cluster.run(old, "mr", "status", "2"))
    rng, conversation = random.Random(seed), Conversation(cluster)
    clients = [Client(conversation, rng, group, timed=True) for group in GROUPS for _ in range(2)]
    for number in range(length):
        rng.choice(clients).step()
        # The first half ends up in snapshots, and the segments with its entries are reused.
        if number == length // 2:
            for group in GROUPS * 12:
                conversation.write(put("b:filler", "b:" + "x" * 200_000), group=group)
            for group in GROUPS:
                conversation.write({"Change": {"Delete": {"key": "b:filler"}}}, group=group)
            # The second half stays in the log.
            cluster.kill()
            cluster.config.write_text(settings.replace("= 65536", "= 268435456"))
            cluster.start(old)
    time.sleep(0.6)
    for group in GROUPS:
        conversation.write(put("b:ttl", "b:a day", {"Ttl": DAY_MS}), group=group)
        for owner in ("b:holder", "b:waiter"):
            claim = {"lock": "b:held", "owner": owner, "ttl_ms": DAY_MS, "queue": True}
            conversation.write({"Claim": claim}, group=group)

    lead(cluster, old, 1, 1)
    cluster.kill(2, 3)
    leave_uncommitted(cluster, old, 1, 1, [put("b:uncommitted")] * 20)
    cluster.start(old, 2, 3)
    conversation.write(put("b:newest"))
    lead(cluster, old, 2, 3)
    cluster.kill(2)
    leave_uncommitted(cluster, old, 3, 2, [{"Change": {"Check": {"key": "b:ttl", "expect": "Any"}}}])

    data = cluster.directory / "data"
    token = conversation.ids[-4]["index"]
    snapshots = [int(path.name.split("-")[1]) for path in data.glob("node-2/snapshots/1-*.snap")]
    expect(0 < max(snapshots, default=0) < token - length // 8, True, f"a log tail after the snapshots {snapshots}")
    shutil.copytree(data, data.with_name("killed"))
    cluster.start(old)
    found = examine(cluster, conversation, clients)
    cluster.kill()
    shutil.rmtree(data)
    data.with_name("killed").rename(data)
    return found


def examine(cluster: Cluster, earlier: Conversation, clients: list[Client]) -> dict[str, Any]:
    """Reads the keys and locks, repeats the last commands of each session, and revokes the leases one by one."""
    conversation, queries = Conversation(cluster), Conversation(cluster)
    locks = {}
    for name in ("held", "lock0", "lock1", "lock2"):
        status = queries.with_ids(queries.read({"Lock": {"lock": f"b:{name}"}}))["Ok"]["Kv"]["Lock"]
        holder = status["holder"] and {"token": status["holder"]["lease"]["index"], "owner": status["holder"]["owner"]}
        locks[name] = {"holder": holder, "waiting": status["waiting"]}

    def read_keys(group: int) -> None:
        # Locks are keys today, and jobs always were.
        for start, end in (("b:", "b:_"), ("b:a", "b:h"), ("b:k", "b:l"), ("b:m", None)):
            conversation.read({"Range": {"start": start, "end": end}}, group)

    for group in GROUPS:
        read_keys(group)
    expect("Ok" in conversation.read({"Get": {"key": "b:newest"}}), True, "the last write is there")
    for client in clients:
        for seq in range(max(1, client.acked_below - 3), len(client.commands) + 1):
            command = earlier.with_ids(client.commands[seq - 1])
            if not any(word in json.dumps(command) for word in ("Claim", "Fence")):
                stamp = {"session": earlier.with_ids(client.session), "seq": seq, "acked_below": 1}
                conversation.write(command, stamp, client.group)
        for lease in client.leases + client.revoked[:2]:
            conversation.write({"RevokeLease": {"lease": earlier.with_ids(lease)}}, group=client.group)
        read_keys(client.group)
    return {"locks": locks, "steps": conversation.steps}
