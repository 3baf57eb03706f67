#!/usr/bin/env python3
"""Runs a periodic job on one of several machines. Start it on each: `python3 examples/cron.py [SECONDS]`.

One process leads, and the others wait. Stop or kill the leader, and the next one continues the schedule.
"""

import signal
import sys
import time

import quorate


def claim(txn: quorate.Transaction, period: int) -> bool:
    """Marks a period as done, unless an earlier leader has."""
    last = txn.get("jobs/last-period")
    if last is not None and int(last.text) >= period:
        return False
    txn.put("jobs/last-period", str(period))
    return True


def lead(leader: quorate.Held, interval: float) -> None:
    while not leader.lost.wait(interval - time.time() % interval):
        period = int(time.time() // interval)
        # The transaction is fenced, so no period runs twice, even if this process was paused and has been replaced.
        if leader.transact(claim, period):
            print("running the job of period", period, flush=True)


def main() -> None:
    interval = float(sys.argv[1]) if len(sys.argv) > 1 else 5.0
    # An orderly exit hands over at once. After a kill, the next process waits for the time to live.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    with quorate.Client() as db:
        while True:
            try:
                with db.election("cron", ttl=10).campaign() as leader:
                    lead(leader, interval)
            except (quorate.LockLost, quorate.OutcomeUnknown, quorate.Unavailable) as error:
                print("campaigning again:", error, file=sys.stderr)


if __name__ == "__main__":
    main()
