"""The guarantees, and the table of docs/guarantees.md that shows them."""

from enum import Enum

INTERFACES = {"rust": "Rust", "python": "Python", "commands": "commands", "http": "HTTP", "etcd": "etcd's API"}


class Guarantee(Enum):
    """The fault, what holds through it, and the interfaces that do not offer that."""

    ONCE = "a reply is lost", "a repeated write takes effect once, and returns its result", "etcd"
    CURRENT = "a node is cut off", "no read returns old data, and writes continue"
    WATCH_MOVES = "a node is cut off", "a watch continues, with each change once and in order"
    LOCK_STAYS = "a node is cut off", "a process keeps its lock and its key"
    FULL_WATCH = "a node's disk is full", "a watch there continues, or ends and resumes at another node"
    FULL_LOCK = "a node's disk is full", "a lock passes to its waiter there"
    LINK_WATCH = (
        "a node has lost only its link to the leader",
        "a watch there continues, or ends and resumes at another node",
    )
    LINK_LOCK = "a node has lost only its link to the leader", "a lock passes to its waiter there"
    ONE_NODE = "only one node is reachable", "reads, writes, watches, locks and keys work"
    SLOW = "all links are slow", "calls and watches continue, and a process keeps its lock and its key"
    SLOW_DISKS = "all links and disks are slow", "the same, if the time to live is 15 s"
    FENCED = "a process is paused", "its lock passes on with a higher token, and its fenced writes are refused"
    IMPLIED = "a process is paused", "its writes under the lock are refused, also if they name no fence", "http", "etcd"
    KEY_ENDS = "a process is paused", "its key disappears"
    KEY_RETURNS = "a process is paused", "its key returns when it continues", "commands", "http", "etcd"
    CATCHES_UP = "a process is paused", "its watch then gets the changes that it has missed"
    LOSS_NOTICED = "the key of a lock is deleted", "its holder learns that within its time to live", "etcd"
    OWN_DELETION = "a holder deletes the folder of its lock", "it keeps the lock", "etcd"
    OTHER_DELETION = "another process deletes the folder of a lock", "the holder keeps the lock", "etcd"
    WAIT_LASTS = "an outage outlasts the timeout of a call", "a wait for a lock lasts as long as asked", "etcd"
    HOLDS_NOTHING = "an acquisition fails in an outage", "it holds nothing once the cluster answers again", "etcd"
    DENIED = "a user is removed", "its next call is refused, and its watch ends without a further change"
    RELEASED = "a user is removed", "its lock and its key expire"
    TOKENS_GROW = "a backup is restored", "fences from after the backup are refused, and new tokens are higher"
    GAP_AFTER_RESTORE = "a backup is restored", "a watch ends with an error, instead of skipping changes"
    OLD_FENCE = "all data is lost", "an old fence is refused, even if a new holder has the same token"
    OLD_LEASE = "all data is lost", "an old process cannot keep the key of a new one alive"
    GAP_AFTER_WIPE = "all data is lost", "a watch ends with an error, instead of skipping changes", "etcd"

    def __init__(self, fault: str, text: str, *not_offered: str) -> None:
        self.fault = fault
        self.text = text
        self.not_offered = not_offered


# For each guarantee and interface that was checked: the first error, or an empty one.
Results = dict[tuple[Guarantee, str], str]


def render(results: Results) -> str:
    """Only a check that has run and passed gives "yes"."""

    def cell(guarantee: Guarantee, interface: str) -> str:
        if interface in guarantee.not_offered:
            return "not offered"
        error = results.get((guarantee, interface))
        if error is None:
            return "NOT CHECKED"
        return "FAILED" if error else "yes"

    rows = [["when", "then", *INTERFACES.values()]]
    rows += [[it.fault, it.text, *(cell(it, interface) for interface in INTERFACES)] for it in Guarantee]
    head, *body = (f"| {' | '.join(row)} |" for row in rows)
    return "\n".join([head, "|---" * len(rows[0]) + "|", *body])
