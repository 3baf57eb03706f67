"""Clients that make transfers, hold keys with leases and change users, and their own record of what they have done.

Each client makes one change after the other. So a state says how many changes of each client it has. The cluster has
had that state if there is an instant at which all of these had begun, and none of the others had ended.
"""

import http.client
import itertools
import json
import math
import random
import threading
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any

from launcher import DEADLINE_S, Failure
from user import User

ACCOUNTS = [f"account/{number:02}" for number in range(16)]
OPENING_BALANCE = 1000
TELLERS = 3
# A teller deletes its older receipts, and the other clients their older leases and users.
KEPT = 4
TRANSFER_PAUSE_S = 0.05
LEASE_PAUSE_S = 0.5
USER_PAUSE_S = 2
# None of these leases expires during a test, and each has its own time to live.
LEASE_S = 36_000


def now_ms() -> float:
    return time.time() * 1000


@dataclass
class Change:
    began_ms: float = field(default_factory=now_ms)
    # A change without an answer may take effect at any later time, or never.
    ended_ms: float = math.inf


@dataclass
class Transfer(Change):
    amounts: dict[str, int] = field(default_factory=dict)
    # The versions that it gave its accounts, unless that answer was lost.
    versions: dict[str, int] = field(default_factory=dict)


@dataclass
class State:
    """What the commands show of a cluster."""

    records: dict[str, dict[str, Any]]
    # The time to live of each lease.
    leases: dict[str, int]
    users: dict[str, Any]

    @staticmethod
    def read(user: User) -> "State":
        records = map(json.loads, user.run("range", "--json").output.splitlines())
        leases = {it["lease"]: it["ttl_ms"] for it in user.json("lease", "list")["leases"]}
        return State({it["key"]: it for it in records}, leases, user.json("user", "list"))

    def below(self, prefix: str) -> dict[str, dict[str, Any]]:
        return {key: record for key, record in self.records.items() if key.startswith(prefix)}


@dataclass
class Steps:
    """The changes of a client, and what it has in the cluster before the first of them and after each."""

    changes: list[Change] = field(default_factory=list)
    states: list[dict[str, Any]] = field(default_factory=lambda: [{}])

    def begin(self, state: dict[str, Any]) -> Change:
        self.changes.append(Change())
        self.states.append(dict(state))
        return self.changes[-1]

    def count(self, state: dict[str, Any]) -> int:
        assert state in self.states, f"the cluster never had {state}"
        return self.states.index(state)


class Bank:
    """`apis` are the addresses of the HTTP ports. Each client runs until its event is set."""

    def __init__(self, user: User, apis: list[str], seed: int) -> None:
        self.user = user
        self.apis = apis
        self.seed = seed
        self.transfers: list[list[Transfer]] = [[] for _ in range(TELLERS)]
        self.held = Steps()
        self.users = Steps()
        self.leases: dict[str, tuple[int, Change]] = {}
        self.revocations: dict[str, Change] = {}
        user.run("batch", stdin="".join(f"put {account} {OPENING_BALANCE}\n" for account in ACCOUNTS))

    def make_transfers(self, teller: int, stopped: threading.Event) -> None:
        draw = random.Random(f"{self.seed} {teller}")
        for count in itertools.count():
            if stopped.wait(TRANSFER_PAUSE_S):
                return
            source, target = draw.sample(ACCOUNTS, 2)
            amount = draw.randint(1, 50)
            transfer = Transfer(amounts={source: -amount, target: amount})
            self.transfers[teller].append(transfer)
            counter = f"teller/{teller}/count"
            operations = [
                *({"incr": {"key": account, "by": by}} for account, by in transfer.amounts.items()),
                {"incr": {"key": counter, "by": 1}},
                {"put": {"key": f"teller/{teller}/receipt/{count}", "value": f"{source} {target} {amount}"}},
                {"delete": {"key": f"teller/{teller}/receipt/{count - KEPT}"}},
            ]
            request = {"compare": [{"key": counter, "target": {"version": count}}], "then": operations}
            for api in self.attempts(draw, stopped):
                status, reply = post(api, request)
                # The condition fails only if an earlier attempt has taken effect.
                if status in (200, 412):
                    transfer.ended_ms = now_ms()
                    records = [result["record"] for result in reply["results"][:2]] if status == 200 else []
                    transfer.versions = {record["key"]: record["version"] for record in records}
                    break
                assert status in (0, 503, 504), (status, reply)

    def attempts(self, draw: random.Random, stopped: threading.Event) -> Iterator[str]:
        end = time.monotonic() + DEADLINE_S
        while time.monotonic() < end:
            yield draw.choice(self.apis)
            if stopped.wait(TRANSFER_PAUSE_S):
                return
        raise Failure("no node takes a transfer")

    def hold_keys(self, stopped: threading.Event) -> None:
        held: dict[str, str] = {}
        for number in itertools.count():
            if stopped.wait(LEASE_PAUSE_S):
                return
            key, grant = f"held/{number}", Change()
            lease = self.user.json("lease", "grant", f"{LEASE_S + number}s", "--for", key)["lease"]
            grant.ended_ms = now_ms()
            self.leases[lease] = ((LEASE_S + number) * 1000, grant)
            held[key] = lease
            self.change(self.held.begin(held), "put", key, lease, "--lease", lease)
            if lease := held.pop(f"held/{number - KEPT}", None):
                self.revocations[lease] = self.held.begin(held)
                self.change(self.revocations[lease], "lease", "revoke", lease)

    def change_users(self, stopped: threading.Event) -> None:
        users: dict[str, Any] = {}
        for number in itertools.count():
            if stopped.wait(USER_PAUSE_S):
                return
            if len(users) < KEPT:
                users[f"user-{number}"] = {"read": [f"own/{number}/"]}
                self.change(self.users.begin(users), "user", "add", f"user-{number}", "--read", f"own/{number}/")
            else:
                # Removing the newest would lead back to an earlier state.
                oldest = next(iter(users))
                del users[oldest]
                self.change(self.users.begin(users), "user", "remove", oldest)

    def change(self, change: Change, *command: str) -> None:
        self.user.run(*command)
        change.ended_ms = now_ms()

    def check(self, state: State, first_ms: float, last_ms: float) -> None:
        """Fails unless the cluster had this state at some instant between these times."""
        balances = {key: int(record["value"]) for key, record in state.below("account/").items()}
        assert sum(balances.values()) == OPENING_BALANCE * len(ACCOUNTS), f"the sum is wrong: {balances}"
        counts = [int(state.records.get(f"teller/{it}/count", {"value": 0})["value"]) for it in range(TELLERS)]
        self.check_transfers(state, counts)
        held = {key: record["lifetime"]["lease"] for key, record in state.below("held/").items()}
        assert held == {key: record["value"] for key, record in state.below("held/").items()}
        assert set(held.values()) <= set(state.leases), f"a key of {held} lacks its lease: {state.leases}"
        assert all(key.startswith(("account/", "teller/", "held/")) for key in state.records), list(state.records)

        spans = {f"teller {it}": span(self.transfers[it], counts[it]) for it in range(TELLERS)}
        spans["leases"] = span(self.held.changes, self.held.count(held))
        spans["users"] = span(self.users.changes, self.users.count(state.users))
        earliest, latest = max(first for first, _ in spans.values()), min(last for _, last in spans.values())
        assert earliest <= latest, f"its parts are from different times: {spans}"
        assert earliest <= last_ms, f"it has a change that began {earliest - last_ms:.0f} ms too late: {spans}"
        assert latest >= first_ms, f"it lacks a change that ended {first_ms - latest:.0f} ms too early: {spans}"
        self.check_leases(state, first_ms, last_ms)

    def check_transfers(self, state: State, counts: list[int]) -> None:
        values: Counter[str] = Counter(dict.fromkeys(ACCOUNTS, OPENING_BALANCE))
        versions = Counter(ACCOUNTS)
        expected: dict[str, tuple[str, int]] = {}
        for teller, (transfers, count) in enumerate(zip(self.transfers, counts, strict=True)):
            assert count <= len(transfers), f"teller {teller} has not made {count} transfers"
            for number, transfer in enumerate(transfers[:count]):
                values.update(transfer.amounts)
                versions.update(list(transfer.amounts))
                if number >= count - KEPT:
                    (source, _), (target, amount) = transfer.amounts.items()
                    expected[f"teller/{teller}/receipt/{number}"] = (f"{source} {target} {amount}", 1)
            if count:
                expected[f"teller/{teller}/count"] = (str(count), count)
        expected |= {account: (str(values[account]), versions[account]) for account in ACCOUNTS}
        records = state.below("account/") | state.below("teller/")
        found = {key: (record["value"], record["version"]) for key, record in records.items()}
        assert found == expected, (
            f"after {counts} transfers, these differ: {set(found.items()) ^ set(expected.items())}"
        )
        # The versions order the transfers of different tellers more exactly than the clock does.
        for transfers, count in zip(self.transfers, counts, strict=True):
            for number, transfer in enumerate(transfers):
                for account, version in transfer.versions.items():
                    assert (version <= versions[account]) == (number < count), (account, transfer, counts)

    def check_leases(self, state: State, first_ms: float, last_ms: float) -> None:
        """Leases have no history, so one without keys may be from any instant between these times."""
        assert set(state.leases) <= set(self.leases), f"some of {state.leases} were never granted"
        for lease, (ttl_ms, grant) in self.leases.items():
            revocation = self.revocations.get(lease, Change(math.inf))
            if lease in state.leases:
                assert state.leases[lease] == ttl_ms, f"{lease} lasts {state.leases[lease]} ms instead of {ttl_ms} ms"
                assert grant.began_ms <= last_ms and revocation.ended_ms >= first_ms, f"{lease} did not exist then"
            else:
                assert grant.ended_ms >= first_ms or revocation.began_ms <= last_ms, f"{lease} is missing"


def span(changes: Sequence[Change], count: int) -> tuple[float, float]:
    """Returns the first and the last time at which exactly `count` of these changes may have taken effect."""
    return changes[count - 1].began_ms if count else 0, changes[count].ended_ms if count < len(changes) else math.inf


def post(api: str, transaction: object) -> tuple[int, Any]:
    """Returns the status and the reply. The status is 0 if the node is dead or paused."""
    connection = http.client.HTTPConnection(api, timeout=2)
    try:
        connection.request("POST", "/v1/txn", json.dumps(transaction), {"Content-Type": "application/json"})
        response = connection.getresponse()
        return response.status, json.loads(response.read())
    except (OSError, http.client.HTTPException):
        return 0, None
    finally:
        connection.close()
