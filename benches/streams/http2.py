"""A client of gRPC that reads a call only when it is told to. It decodes no headers."""

import socket
import threading
from dataclasses import dataclass, field

DATA = 0
HEADERS = 1
RESET = 3
SETTINGS = 4
PING = 6
WINDOW_UPDATE = 8

END_STREAM = 1
ACK = 1
END_HEADERS = 4


def varint(number: int) -> bytes:
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def message(fields: dict[int, bytes | int]) -> bytes:
    """Encodes fields in protobuf."""
    encoded = b""
    for number, value in fields.items():
        if isinstance(value, int):
            encoded += varint(number << 3) + varint(value)
        else:
            encoded += varint(number << 3 | 2) + varint(len(value)) + value
    return encoded


def frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    return len(payload).to_bytes(3) + bytes([kind, flags]) + stream.to_bytes(4) + payload


@dataclass
class Call:
    stream: int
    received: int = 0
    tail: bytes = b""
    ended: threading.Event = field(default_factory=threading.Event)


class Connection:
    """Like Go's client, it always reads its socket, and each call begins with a window of 64 KiB."""

    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port))
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.lock = threading.Lock()
        self.calls: dict[int, Call] = {}
        self.send(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(SETTINGS, 0, 0))
        self.allow(0)
        threading.Thread(target=self.read, daemon=True).start()

    def send(self, data: bytes) -> None:
        with self.lock:
            self.socket.sendall(data)

    def allow(self, stream: int) -> None:
        """Lets the server send a further GiB."""
        self.send(frame(WINDOW_UPDATE, 0, stream, (1 << 30).to_bytes(4)))

    def start(self, method: str, request: bytes) -> Call:
        call = Call(2 * len(self.calls) + 1)
        self.calls[call.stream] = call
        fields = {
            ":method": "POST",
            ":scheme": "http",
            ":path": f"/etcdserverpb.{method}",
            ":authority": "localhost",
            "content-type": "application/grpc",
        }
        head = "".join(f"\0{len(name):c}{name}{len(value):c}{value}" for name, value in fields.items())
        body = len(request).to_bytes(5) + request
        self.send(frame(HEADERS, END_HEADERS, call.stream, head.encode()) + frame(DATA, END_STREAM, call.stream, body))
        return call

    def read(self) -> None:
        try:
            with self.socket.makefile("rb", 1 << 18) as frames:
                while len(head := frames.read(9)) == 9:
                    self.receive(head[3], head[4], int.from_bytes(head[5:]), frames.read(int.from_bytes(head[:3])))
        except ConnectionError:
            pass
        for call in list(self.calls.values()):
            call.ended.set()

    def receive(self, kind: int, flags: int, stream: int, payload: bytes) -> None:
        if kind == DATA:
            call = self.calls[stream]
            call.received += len(payload)
            call.tail = (call.tail + payload[-64:])[-64:]
        elif kind in (SETTINGS, PING) and not flags & ACK:
            self.send(frame(kind, ACK, 0, payload if kind == PING else b""))
        elif kind == RESET or (kind == HEADERS and flags & END_STREAM):
            self.calls[stream].ended.set()
