"""A web service with feature flags from a cache, a rate limit, and a registration of itself.

    quorate up
    gunicorn --preload --workers 4 --chdir examples 'service:create_app()'
    quorate put flags/greeting Howdy
    curl localhost:8000
    quorate ls services/web/

It is plain WSGI. In Flask or Django, the same lines go into a view.
"""

import contextlib
import logging
import os
import socket
from collections.abc import Callable
from typing import Any

import quorate

# Neither line connects, so a test can import this module, and then use the fixture quorate_cluster.
db = quorate.Client()
flags = db.cache("flags/")


def flag(name: str, default: str) -> str:
    """Reads from memory, also during an outage."""
    try:
        found = flags.get(f"flags/{name}")
    except quorate.Unavailable:
        # The service has started during the outage, and gets its flags afterwards.
        return default
    return found.text if found else default


def is_allowed(visitor: str) -> bool:
    """Counts the requests of a visitor in all workers and machines, for a minute from the first one."""
    try:
        hits = db.with_options(timeout=2).incr(f"hits/{visitor}", ttl=60)
    except (quorate.Unavailable, quorate.OutcomeUnknown):
        # An outage of the store should not be one of the service.
        return True
    return hits <= int(flag("requests-per-minute", "100"))


def app(environ: dict[str, Any], start_response: Callable[..., object]) -> list[bytes]:
    if is_allowed(environ["REMOTE_ADDR"]):
        status, text = "200 OK", f"{flag('greeting', 'Hello')}, world"
    else:
        status, text = "429 Too Many Requests", "Try again in a minute"
    start_response(status, [("Content-Type", "text/plain; charset=utf-8")])
    return [f"{text}\n".encode()]


def create_app() -> Callable[..., list[bytes]]:
    """With --preload, this runs in gunicorn's master, so the registration outlives each worker."""
    logging.basicConfig(level=logging.INFO)
    # A worker that starts during an outage inherits these flags.
    with contextlib.suppress(quorate.Unavailable):
        flags.sync()
    db.ephemeral(f"services/web/{socket.gethostname()}-{os.getpid()}", os.environ.get("ADDRESS", "localhost:8000"))
    return app
