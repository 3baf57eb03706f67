"""Uses the Python clients with the server at HOST:PORT. Runs in the environment that has them."""

import asyncio
import os
import sys

import aetcd
import etcd3gw


def use_etcd3gw(host: str, port: int) -> None:
    client = etcd3gw.client(host=host, port=port, timeout=60)
    events, cancel = client.watch_prefix("json/")
    lease = client.lease(ttl=600)
    assert client.put("json/a", "1", lease=lease)
    assert client.replace("json/a", "1", "2")
    assert not client.create("json/a", "3")
    assert client.get("json/a") == [b"2"]
    assert [next(events)["kv"]["value"] for _ in range(2)] == [b"1", b"2"]
    cancel()
    assert lease.refresh() == 600
    assert lease.revoke()
    with client.lock("door") as lock:
        assert lock.is_acquired()
    assert len(client.members()) == 3


async def use_aetcd(host: str, port: int) -> None:
    async with aetcd.Client(host=host, port=port, timeout=60) as client:
        watch = await client.watch_prefix(b"grpc/")
        lease = await client.lease(600)
        await client.put(b"grpc/a", b"1", lease=lease.id)
        assert not await client.replace(b"grpc/a", b"0", b"2")
        assert (await client.get(b"grpc/a")).value == b"1"
        assert await lease.keys() == [b"grpc/a"]
        await lease.revoke()
        events = aiter(watch)
        assert [(await anext(events)).kind for _ in range(2)] == [aetcd.EventKind.PUT, aetcd.EventKind.DELETE]
        await watch.cancel()
        async with client.lock(b"door") as lock:
            assert await lock.is_acquired()
        assert (await client.status()).leader is not None


if __name__ == "__main__":
    name, number = sys.argv[1].split(":")
    os.environ["no_proxy"] = name
    use_etcd3gw(name, int(number))
    asyncio.run(use_aetcd(name, int(number)))
