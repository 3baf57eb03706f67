"""examples/work_queue.py."""

import contextlib
import os
import re
import runpy
import subprocess
import sys
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from http.client import HTTPConnection
from queue import SimpleQueue

import pytest

import quorate
from quorate import Client
from quorate.testing import Cluster, reserve_addresses
from support import LONG, PATIENCE, ROOT, running, script, wait_until

EXAMPLE = ROOT / "examples/work_queue.py"
Queue = runpy.run_path(str(EXAMPLE))["Queue"]
WORKERS = 16
ITEMS = 200 * int(os.environ.get("QUORATE_SEED_FACTOR", "1"))


@contextlib.contextmanager
def serving(client: Client, loops: list[Callable[[], object]]) -> Iterator[None]:
    def run(loop: Callable[[], object]) -> None:
        with contextlib.suppress(quorate.Closed):
            loop()

    threads = [threading.Thread(target=run, args=[loop]) for loop in loops]
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        client.close()
        for thread in threads:
            thread.join()


@pytest.mark.parametrize(("is_backlog", "most"), [(True, 3), (False, 8)])
def test_each_item_runs_once_and_takes_few_requests(is_backlog: bool, most: int) -> None:
    def requests() -> float:
        with contextlib.closing(HTTPConnection(address, timeout=PATIENCE)) as connection:
            connection.request("GET", "/metrics")
            text = connection.getresponse().read().decode()
        return sum(map(float, re.findall(r"^quorate_user_requests_total\S* (.+)", text, re.MULTILINE)))

    tasks = [str(number) for number in range(ITEMS)]
    done = SimpleQueue()
    with contextlib.ExitStack() as stack:
        (address,) = reserve_addresses(1, stack)
        cluster = stack.enter_context(Cluster(nodes=1, shards=4, config=f'[http]\naddress = "{address}"'))
        db, client = cluster.client(timeout=PATIENCE), cluster.client(timeout=PATIENCE)
        producer, queue = Queue(db, "q"), Queue(client, "q", retry_after=LONG)
        for task in tasks if is_backlog else []:
            producer.add(task)
        before = requests()
        with serving(client, [lambda: queue.work(done.put)] * WORKERS):
            results = []
            for task in tasks:
                if not is_backlog:
                    producer.add(task)
                results.append(done.get(timeout=PATIENCE))
            # A producer reads the last two numbers, and commits.
            of_workers = requests() - before - (0 if is_backlog else 3 * ITEMS)
            wait_until(lambda: db.count(queue.items) == 0)
    print(f"{of_workers / ITEMS:.2f} requests an item")
    assert sorted(results) == sorted(tasks)
    assert done.empty()
    # Each worker has begun to wait for one more item.
    assert 2 * ITEMS <= of_workers <= most * ITEMS + 10 * WORKERS


def test_items_survive_failures_kills_and_abandoned_tickets(db: Client) -> None:
    client = Client(timeout=PATIENCE)
    queue = Queue(client, "q", retry_after=0.2, retries=3)
    worker = f"""
        import runpy
        queue = runpy.run_path({str(EXAMPLE)!r})["Queue"](db, "q")
        queue.work(lambda task: os.kill(os.getpid(), signal.SIGKILL))
    """
    with script(worker) as process:
        wait_until(lambda: db.get(queue.last_drawn))
        queue.add("killer")
        assert process.wait() < 0
    # As if many idle workers had been stopped.
    db.incr(queue.last_drawn, 20)
    for task in ("flaky", "hopeless"):
        queue.add(task)
    runs = Counter()

    def handle(task: str) -> None:
        runs[task] += 1
        if task == "hopeless" or (task == "flaky" and runs[task] == 1):
            raise ValueError(task)

    def are_idle() -> bool:
        drawn, added = (int(db.get(key).text) for key in (queue.last_drawn, queue.last_added))
        return drawn == max(added, 21) + 3

    with serving(client, [lambda: queue.work(handle)] * 3):
        for _ in range(5):
            wait_until(are_idle)
            queue.sweep(queue.sweep(set()))
    assert db.count(queue.items) == 0
    assert runs == {"killer": 1, "flaky": 2, "hopeless": 4}
    assert [record.text for record in db.list(queue.failed)] == ["hopeless"]


def test_only_an_item_for_a_stopped_worker_moves_soon(db: Client) -> None:
    def handle(task: str) -> None:
        started.put(task)
        finish.wait()

    client = Client(timeout=PATIENCE)
    queue = Queue(client, "q", retry_after=0.2, retries=0)
    started, finish = SimpleQueue(), threading.Event()
    # The ticket of an idle worker that has been stopped.
    db.incr(queue.last_drawn)
    with serving(client, [lambda: queue.work(handle)] * 2), contextlib.ExitStack() as stack:
        stack.callback(finish.set)
        wait_until(lambda: db.get(queue.last_drawn).text == "3")
        queue.add("stranded")
        queue.add("slow")
        assert started.get(timeout=PATIENCE) == "slow"
        assert len(queue.sweep(queue.sweep(set(), only_offered=True), only_offered=True)) == 1
        assert started.get(timeout=PATIENCE) == "stranded"
        assert not queue.sweep(set(), only_offered=True)
    assert db.count(queue.failed) == 0


@pytest.mark.usefixtures("db")
def test_the_program_adds_and_works() -> None:
    with running(sys.executable, EXAMPLE, "work") as worker:
        subprocess.run([sys.executable, EXAMPLE, "add", "a", "b"], check=True)
        assert [worker.stdout.readline() for _ in "ab"] == ["working on a\n", "working on b\n"]
