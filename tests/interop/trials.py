"""Runs a scenario several times at once, each time in a process with namespaces of its own. Needs root."""

import ctypes
import functools
import multiprocessing
import os
import signal
import time
from collections.abc import Callable

import firewall
from launcher import Failure
from support import Context, execute

CLONE_NEWNS = 0x00020000
# The trials mostly wait.
PARALLEL_TRIALS = 5

# Takes the name of a fault, and returns a summary.
Scenario = Callable[[Context, str], str]


def note(context: Context, event: str) -> None:
    """Adds a step to timeline.log, by which to read the other logs."""
    with (context.directory / "timeline.log").open("a") as log:
        print(time.strftime("%H:%M:%S"), event, file=log)


def isolate() -> None:
    firewall.isolate()
    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNS):
        raise Failure(f"cannot create a mount namespace: {os.strerror(ctypes.get_errno())}")
    execute(["mount", "--make-rprivate", "/"])


def run_trial(scenario: Scenario, trial: tuple[Context, str]) -> tuple[bool, str]:
    """Returns whether the trial has passed, and a line about it."""
    context, fault = trial
    # On Ctrl-C the parent sends SIGTERM, which must not interrupt the clean-up. Programs would inherit SIG_IGN.
    signal.signal(signal.SIGINT, lambda *_: None)
    try:
        isolate()
        return True, f"{context.directory.name}: {scenario(context, fault)}"
    except (Failure, OSError) as failure:
        return False, f"{context.directory.name}: FAILED: {failure}"
    finally:
        context.stop_all()


def run_trials(context: Context, scenario: Scenario, faults: list[str], runs: int) -> None:
    """Runs all trials to their end, and prints a line for each. Fails if any has failed."""
    # PostgreSQL runs as another user.
    context.directory.chmod(0o755)
    trials = [(context.below(f"{fault}-{run}"), fault) for run in range(1, runs + 1) for fault in faults]
    failures = 0
    with multiprocessing.get_context("fork").Pool(PARALLEL_TRIALS, maxtasksperchild=1) as pool:
        for has_passed, line in pool.imap_unordered(functools.partial(run_trial, scenario), trials):
            print(f"  {line}", flush=True)
            failures += not has_passed
        pool.close()
        pool.join()
    if failures:
        raise Failure(f"{failures} of {len(trials)} runs")
