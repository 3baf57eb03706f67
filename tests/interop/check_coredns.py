"""CoreDNS, whose client puts the list of its endpoints into the header `:authority`."""

import json
import socket
import struct
from base64 import b64encode

from launcher import SHORT_ELECTION_TIMEOUT_MS, wait_for
from support import Cluster, Context, get_json

VERSION = "1.8.4"


def resolve(port: int, name: str) -> str | None:
    """Returns the IPv4 address of a name."""
    question = b"".join(bytes([len(label)]) + label.encode() for label in [*name.split("."), ""])
    with socket.socket(type=socket.SOCK_DGRAM) as client:
        client.settimeout(5)
        client.connect(("127.0.0.1", port))
        client.send(struct.pack(">6H", 1, 0, 1, 0, 0, 0) + question + struct.pack(">2H", 1, 1))
        response = client.recv(512)
    has_one_answer = response[6:12] == struct.pack(">3H", 1, 0, 0)
    return socket.inet_ntoa(response[-4:]) if has_one_answer else None


def run(context: Context) -> str:
    program, cluster, port = (
        context.conda("coredns", f"coredns={VERSION}") / "coredns",
        Cluster(context, election_timeout_ms=SHORT_ELECTION_TIMEOUT_MS),
        context.port(),
    )
    endpoints = " ".join(f"http://{address}" for address in cluster.etcd.values())
    corefile = f"example.test:{port} {{\n bind 127.0.0.1\n errors\n etcd {{\n  endpoint {endpoints}\n }}\n}}\n"
    (context.directory / "Corefile").write_text(corefile)
    context.start("coredns", [program, "-conf", "Corefile"])

    def publish(address: str) -> None:
        record = {"key": "/skydns/test/example/web", "value": json.dumps({"host": address})}
        request = {field: b64encode(text.encode()).decode() for field, text in record.items()}
        get_json(f"http://{cluster.etcd[2]}/v3/kv/put", request)
        wait_for(f"the answer {address}", lambda: resolve(port, "web.example.test") == address)

    publish("192.0.2.1")
    cluster.move_leader(1)
    cluster.kill(1)
    publish("192.0.2.2")
    return f"CoreDNS {VERSION} with three endpoints, before and after a failure of the leader"
