"""A web service with feature flags from a cache, a rate limit, and a registration of itself.

    quorate up
    gunicorn --preload --workers 4 --chdir examples service:app
    quorate put flags/greeting Howdy
    curl localhost:8000
    quorate list services/web/

It is plain WSGI. In Flask or Django, the same lines go into a view.
"""

import logging
import os
import socket
from collections.abc import Callable
from typing import Any

import quorate

logging.basicConfig(level=logging.INFO)

db = quorate.Client()
flags = db.cache("flags/")
# With --preload, the key belongs to gunicorn's master: it outlives each worker, and ends with the service.
db.ephemeral(f"services/web/{socket.gethostname()}-{os.getpid()}", os.environ.get("ADDRESS", "localhost:8000"))


def flag(name: str, default: str) -> str:
    """Reads from memory, so a worker that has loaded the flags keeps them through an outage."""
    found = flags.get(f"flags/{name}")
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
