"""The whole text with which each interface gives each reason. Any other failure, such as a timeout, is no refusal."""

import re

from launcher import Failure

NOT_HELD = 'the lock "[^"]+" is no longer held under this fence'
UNFENCED = re.escape("; to write without it, use unfenced()")
BAD_TOKEN = (
    "refused by the other side: invalid token or password: it is mistyped, was replaced, or belongs to no user of this "
    "cluster; correct or unset QUORATE_TOKEN, QUORATE_TOKEN_FILE or QUORATE_USER"
)
COMPACTED = r"the watch needs revision \d+, but the history begins at revision \d+"
REPLACED = "the data of the cluster was replaced since the watch began"

# A regular expression for each interface. That of a command begins with the exit code.
Refusal = dict[str, str]

LOCK_LOST = {
    "rust": f"{NOT_HELD}{UNFENCED}",
    "python": f"LockLost: {NOT_HELD}{UNFENCED}",
    "commands": f"1 quorate: {NOT_HELD}; nothing was changed(. To write without the lock, unset QUORATE_FENCE)?",
    "http": f"409 {NOT_HELD}; nothing was changed",
    "etcd": "the condition is false",
}
NO_ACCESS = {
    "rust": BAD_TOKEN,
    "python": f"PermissionDenied: {BAD_TOKEN}",
    "commands": f"1 quorate: {BAD_TOKEN}",
    "http": "401 the credentials are missing or not valid; give the name and password of a user, or a token as the "
    "password with any name, or as a bearer token; create users with `quorate user add`. Only the node's own account "
    "and root need none, on a cluster without certificates and logins",
    "etcd": "UNAUTHENTICATED etcdserver: invalid auth token",
}
# The watch of a native client notices either the new history or the new cluster first.
NO_HISTORY = {
    "rust": rf"{REPLACED}|revision \d+ has been compacted; the history begins at revision \d+\. "
    "Read the current keys, and continue from their revision",
    "python": rf"HistoryLost: ({REPLACED}|the history begins at revision \d+, and no longer has \d+); "
    "watch with initial=True, which lists the keys again; progress= keeps a saved cursor current",
    "commands": f"1 quorate: ({REPLACED}|{COMPACTED}); "
    "use --initial to start over from the current keys(, or raise history.max_bytes)?",
    "http": f"410 {REPLACED}; start over with initial=true, and without a cursor",
    "etcd": "compacted",
}


def expect_refusal(interface: str, error: str, reason: Refusal) -> None:
    if not re.fullmatch(reason[interface], error):
        raise Failure(f"the error should match {reason[interface]!r}, but is {error!r}")
