"""Calls the servers that the arguments name through one channel of grpcio. The messages are encoded by hand."""

import sys

import grpc

# The authority of such a channel is the whole list.
TARGET = "ipv4:" + ",".join(sys.argv[1:])
OPTIONS = [("grpc.lb_policy_name", "round_robin"), ("grpc.enable_http_proxy", 0)]
TIMEOUT_S = 120


def field(number: int, contents: bytes) -> bytes:
    assert len(contents) < 128
    return bytes([number << 3 | 2, len(contents)]) + contents


def use(channel: grpc.Channel, key: bytes) -> None:
    def call(path: str, request: bytes) -> bytes:
        return bytes(channel.unary_unary(f"/etcdserverpb.{path}")(request, timeout=TIMEOUT_S, wait_for_ready=True))

    create = field(1, field(1, key))
    watch = channel.stream_stream("/etcdserverpb.Watch/Watch")(iter([create]), timeout=TIMEOUT_S, wait_for_ready=True)
    next(watch)
    headers: set[bytes] = set()
    while len(headers) < len(sys.argv[1:]):
        # The header of the response differs by the member, as long as nothing is written.
        headers.add(call("KV/Range", field(1, key)))
    for number in range(30):
        # grpcio compresses only a message that becomes shorter.
        value = b"%100d" % number
        call("KV/Put", field(1, key) + field(2, value))
        assert value in call("KV/Range", field(1, key)), number
        assert value in next(watch), number
    watch.cancel()


for compression in (grpc.Compression.NoCompression, grpc.Compression.Gzip):
    with grpc.insecure_channel(TARGET, OPTIONS, compression) as opened:
        use(opened, compression.name.encode())
