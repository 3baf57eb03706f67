"""Requests to nodes and to their proxy."""

import contextlib
import json
import time
import uuid
from http.client import HTTPConnection, HTTPException
from typing import Any

PATIENCE = 60


def send(address: str, request: str, body: str = "", headers: dict[str, str] | None = None) -> tuple[int, bytes]:
    method, path = request.split()
    with contextlib.closing(HTTPConnection(address, timeout=PATIENCE)) as connection:
        connection.request(method, path, body, {"Content-Type": "application/json", **(headers or {})})
        response = connection.getresponse()
        return response.status, response.read()


def call(address: str, request: str, body: str = "", *, key: str = "", fence: str = "") -> tuple[int, Any]:
    """Repeats a request with its key until it has an answer."""
    headers = {"Idempotency-Key": key or str(uuid.uuid4())} | ({"Quorate-Fence": fence} if fence else {})
    deadline = time.monotonic() + PATIENCE
    while True:
        assert time.monotonic() < deadline, f"{request} has no answer"
        with contextlib.suppress(OSError, HTTPException):
            status, text = send(address, request, body, headers)
            if status not in (502, 503, 504):
                return status, json.loads(text)
        time.sleep(0.05)
