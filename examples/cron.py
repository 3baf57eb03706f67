#!/usr/bin/env python3
"""Runs a periodic job on one of several machines. Start it on each: `python3 examples/cron.py [SECONDS]`.

In each period, every process calls the job, and the first one runs it. If that one fails or dies, the next one does.
"""

import logging
import signal
import sys
import time

import quorate


def job(held: quorate.Held, period: int) -> None:
    # The writes of a job are fenced: a process that was paused and has been replaced cannot make them.
    held.put("jobs/last-period", str(period))
    print("running the job of period", period, flush=True)


def main() -> None:
    interval = float(sys.argv[1]) if len(sys.argv) > 1 else 5.0
    # An orderly exit hands over at once. After a kill, the next process waits for the time to live.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    with quorate.Client() as db:
        # With this time to live, the next process takes over within the same period.
        once = db.once("cron", interval, ttl=min(10, interval / 2))
        while True:
            period = int(time.time() // interval) + 1
            time.sleep(max(0, period * interval - time.time()))
            try:
                once.run(job, period)
            except Exception:
                logging.exception("the job of period %d has failed here", period)


if __name__ == "__main__":
    main()
