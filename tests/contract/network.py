"""Proxies before all ports of the nodes, which lose and delay what the faults ask for."""

import asyncio
import contextlib
import os
import threading
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

CLIENT = 0


class Network:
    def __init__(self) -> None:
        # Returns the process IDs of the nodes.
        self.nodes: Callable[[], dict[int, int]] = dict
        # This node exchanges no packet with the other nodes. Clients still reach it.
        self.isolated: int | None = None
        # These nodes refuse clients.
        self.hidden: set[int] = set()
        self.delay_s = 0.0
        # A client that has sent these bytes gets nothing more, and is disconnected when they are reset.
        self.unanswered = b""
        self.loop = asyncio.new_event_loop()
        threading.Thread(target=self.loop.run_forever, daemon=True).start()

    def heal(self) -> None:
        self.isolated = None
        self.hidden = set()
        self.delay_s = 0
        self.unanswered = b""

    def proxy(self, node: int, address: str) -> str:
        start = asyncio.start_server(partial(self.serve, node, address), "127.0.0.1", 0)
        server = asyncio.run_coroutine_threadsafe(start, self.loop).result()
        return f"127.0.0.1:{server.sockets[0].getsockname()[1]}"

    def caller(self, connection: asyncio.StreamWriter) -> int:
        """Finds the node that owns the other end. Its hello would not do, because nodes also connect as clients."""
        ends = " ".join(f"0100007F:{connection.get_extra_info(end)[1]:04X}" for end in ("peername", "sockname"))
        rows = [row for row in Path("/proc/net/tcp").read_text().splitlines() if ends in row]
        sockets = {f"socket:[{row.split()[9]}]" for row in rows}
        for node, process in self.nodes().items():
            for file in Path(f"/proc/{process}/fd").glob("*"):
                with contextlib.suppress(OSError):
                    if os.readlink(file) in sockets:
                        return node
        return CLIENT

    async def serve(self, node: int, address: str, requests: asyncio.StreamReader, near: asyncio.StreamWriter) -> None:
        is_muted = False

        async def read(source: asyncio.StreamReader, chunks: asyncio.Queue[tuple[float, bytes]]) -> None:
            with contextlib.suppress(OSError):
                while data := await source.read(1 << 16):
                    chunks.put_nowait((time.monotonic() + self.delay_s, data))
            chunks.put_nowait((0, b""))

        async def write(chunks: asyncio.Queue[tuple[float, bytes]], sink: asyncio.StreamWriter) -> None:
            nonlocal is_muted
            while True:
                due, data = await chunks.get()
                await asyncio.sleep(due - time.monotonic())
                while caller not in (CLIENT, node) and self.isolated in (caller, node):
                    await asyncio.sleep(0.05)
                if is_muted and sink is near:
                    while self.unanswered:
                        await asyncio.sleep(0.05)
                    return
                if not data or sink.is_closing():
                    return
                if caller == CLIENT and self.unanswered and self.unanswered in data:
                    is_muted = True
                sink.write(data)

        with contextlib.closing(near), contextlib.suppress(OSError):
            caller = self.caller(near)
            if caller == CLIENT and node in self.hidden:
                return
            replies, far = await asyncio.open_connection(*address.split(":"))
            readers, writers = [], []
            for source, sink in (requests, far), (replies, near):
                chunks: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue()
                readers.append(asyncio.create_task(read(source, chunks)))
                writers.append(asyncio.create_task(write(chunks, sink)))
            await asyncio.wait(writers, return_when=asyncio.FIRST_COMPLETED)
            for task in readers + writers:
                task.cancel()
            far.close()
