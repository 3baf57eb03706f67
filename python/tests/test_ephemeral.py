"""Ephemeral keys that their process changes."""

import asyncio
import signal

import pytest

import quorate
from quorate import Client
from support import LONG, PATIENCE, SEED, command, script, wait_until

WORKER = f"""
    import contextlib, logging, random
    logging.disable()
    random.seed({SEED})
    held = db.lock("lock", ttl=3600).acquire()
    other = quorate.AsyncClient(timeout=None)
    changes = [
        lambda me: me.set("5"),
        lambda me: db.put(me.key, "5", keep_ttl=True),
        lambda me: db.put(me.key, "5", keep_ttl=True, if_absent=True),
        lambda me: held.put(me.key, "5", keep_ttl=True),
        lambda me: asyncio.run(other.put(me.key, "5", keep_ttl=True)),
        lambda me: db.incr(me.key),
        lambda me: db.incr(me.key, ttl=3600),
        lambda me: db.append(me.key, ""),
        lambda me: db.expire(me.key, None),
        lambda me: db.expire(me.key, 3600),
        lambda me: (db.delete(me.key), db.incr(me.key)),
        lambda me: db.transact(lambda txn: (txn.put(me.key, "5", keep_ttl=True), txn.put("elsewhere", ""))),
        lambda me: db.transact(lambda txn: (txn.delete(me.key), txn.put(me.key, "5", keep_ttl=True))),
    ]
    def work(me, choices):
        while True:
            with contextlib.suppress(quorate.Conflict, quorate.Unavailable):
                random.choice(choices)(me)
            time.sleep(random.random() / 5)
    for number, choices in enumerate([[change] for change in changes] + [changes] * 3):
        me = db.ephemeral(f"own/{{number}}", "0", ttl=1, exclusive=number % 2)
        threading.Thread(target=work, args=(me, choices)).start()
    db.ephemeral("own/state", "ready", ttl=1)
    db.put("own/state", "draining", keep_ttl=True)
    db.ephemeral("replaced", "", ttl=1)
    db.put("replaced", "", ttl=3600)
    db.ephemeral("own/plain", "", ttl=1)
    db.put("own/plain", "put")
    input("ready\\n")
"""


def test_no_key_outlives_a_process_that_is_paused_while_it_changes_them(db: Client) -> None:
    with script(WORKER) as process:
        assert process.stdout.readline() == "ready\n", process.stderr.read()
        for _ in range(3):
            process.send_signal(signal.SIGSTOP)
            wait_until(lambda: db.count("own/") == 0)
            with db.watch("own/state") as state:
                process.send_signal(signal.SIGCONT)
                assert state.next(PATIENCE).events[0].record.text == "draining"
            wait_until(lambda: db.count("own/") == 18)
        process.kill()
        assert process.stderr.read() == ""
    wait_until(lambda: db.count("own/") == 0)
    assert db.get("replaced")


def test_calls_on_an_ephemeral_key_have_their_usual_results(db: Client, caplog: pytest.LogCaptureFixture) -> None:
    with db.ephemeral("k", "1", ttl=LONG) as me:
        assert [db.incr("k"), db.append("k", "0"), db.put("k", "7", keep_ttl=True)] == [2, 3, 4]
        db.delete("k")
        assert db.incr("k", ttl=LONG) == 8
        wait_until(lambda: 'the ephemeral key "k" was missing' in caplog.text)
        me.set("text")
        with pytest.raises(quorate.InvalidRequest):
            db.incr("k")
    assert db.get("k") is None
    with pytest.raises(quorate.Closed):
        me.set("late")
    assert db.incr("k", ttl=LONG) == 1
    db.transact(lambda txn: (txn.delete("k"), txn.put("k", "new", keep_ttl=True)))
    assert (db.get("k").text, db.get("k").ttl) == ("new", None)


def test_an_exclusive_key_never_replaces_another(db: Client) -> None:
    async def main() -> None:
        async with quorate.AsyncClient(timeout=PATIENCE) as client:
            async with client.ephemeral("k", "first", ttl=LONG, exclusive=True) as me:
                await me.set("second")
                with pytest.raises(quorate.Conflict) as raised:
                    db.ephemeral("k", "rival", exclusive=True)
                assert raised.value.current.text == "second"
                db.delete("k")
                await me.set("third")
                db.delete("k")
                db.ephemeral("k", "rival", ttl=LONG, exclusive=True)
                with pytest.raises(quorate.Conflict):
                    await me.set("fourth")
            assert db.get("k").text == "rival"

    asyncio.run(main())


def test_an_exclusive_key_says_that_it_is_lost(db: Client) -> None:
    async def main() -> None:
        async with quorate.AsyncClient(timeout=PATIENCE) as client:
            async with client.ephemeral("closed", "", ttl=LONG, exclusive=True) as closed:
                assert not await closed.lost.wait(0.01)
            assert await closed.lost.wait(PATIENCE)

    asyncio.run(main())
    with db.ephemeral("k", "mine", ttl=5, exclusive=True) as me:
        assert not me.lost.wait(0.01)
        assert command("put", "k", "rival", "--timeout", "2m").returncode == 0
        assert me.lost.wait(PATIENCE)
        assert command("del", "k", "--timeout", "2m").returncode == 0
        wait_until(lambda: db.get("k"))
        assert me.lost.is_set()
