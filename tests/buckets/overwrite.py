"""Interrupts jobs with `--overwrite` in their commit, and follows the advice that is printed.

Each job appends a plus to each line. So if its input is its output, a second run shows.
"""

import json
import re
import shlex
import signal
import subprocess
import threading
import time
from collections import Counter
from dataclasses import dataclass
from enum import Enum
from functools import partial

from launcher import wait_for
from s3 import DENIED, UNAVAILABLE, VERSIONED, MinIO, Reply, Request
from user import Condition, Result, User, await_event

LINES = [f"line-{number:02}" for number in range(24)]
NOTHING_PENDING = "no replacement is pending"
JOBS = "[mapreduce]\nenabled = true\nworker = false\n"
# SeaweedFS lists an empty directory for a while, and a job then sends a few more requests.
VARYING_REQUESTS = 6


class Fault(Enum):
    # The job is killed before or after the request takes effect.
    KILL_BEFORE = "kill-before"
    KILL_AFTER = "kill-after"
    LOST_REPLY = "lost-reply"
    # This request and all later ones get 503, until the command gives up.
    OUTAGE = "outage"


@dataclass(frozen=True)
class Shape:
    old_parts: int
    new_parts: int
    reads_its_output: bool


MORE_PARTS = Shape(1, 2, reads_its_output=True)
FEWER_PARTS = Shape(3, 2, reads_its_output=True)


class Replacement:
    """An earlier output at `out`, as 0.7.0 wrote it too, and the job that replaces it."""

    def __init__(self, user: User, shape: Shape, *options: str) -> None:
        self.user = user
        self.shape = shape
        self.url = user.url("out")
        self.old = {
            f"part-r-{part:05}": "".join(f"{line}\n" for line in LINES[part :: shape.old_parts]).encode()
            for part in range(shape.old_parts)
        }
        for name, content in (self.old | {"_SUCCESS": b""}).items():
            user.put(f"out/{name}", content)
        if not shape.reads_its_output:
            user.put("in/lines", b"".join(self.old.values()))
        source = user.url("out" if shape.reads_its_output else "in")
        self.command = ["mr", "run", "--mapper", "sed s/$/+/", "-i", source, "-o", self.url, "--overwrite"]
        self.command += ["--reducers", str(shape.new_parts), *options]

    def state(self) -> str:
        """Returns `old`, `new` or `unfinished`. Fails if `_SUCCESS` stands beside anything else."""
        parts = self.user.objects("out")
        if parts.pop("_SUCCESS", None) is None:
            return "unfinished"
        if parts == self.old:
            return "old"
        assert list(parts) == [f"part-r-{part:05}" for part in range(self.shape.new_parts)], parts
        assert sorted(b"".join(parts.values()).decode().split()) == [f"{line}+" for line in LINES], parts
        return "new"

    def interrupt(self, fault: Fault, is_due: Condition, *options: str) -> Result | None:
        """Runs the job with a fault at the first such request. Returns None if it succeeds without that request."""
        user = self.user
        has_begun = threading.Event()
        one_at_a_time = threading.Lock()
        job: subprocess.Popen[str]

        def handle(request: Request) -> Reply | None:
            if fault == Fault.OUTAGE and has_begun.is_set():
                # Fewer repetitions cost less CPU time.
                time.sleep(1)
            with one_at_a_time:
                if has_begun.is_set():
                    return self.after(fault, request)
                if not is_due(request):
                    return request.forward()
                has_begun.set()
                if fault in (Fault.KILL_AFTER, Fault.LOST_REPLY):
                    request.forward()
                if fault in (Fault.KILL_BEFORE, Fault.KILL_AFTER):
                    job.kill()
                return UNAVAILABLE if fault == Fault.OUTAGE else None

        with one_at_a_time:
            user.proxy.handler = handle
            job = user.start(*self.command, *options)
        if fault == Fault.OUTAGE:
            wait_for("the outage", lambda: has_begun.is_set() or job.poll() is not None)
            with user.waiting():
                result = user.finish(job, code=None)
        else:
            result = user.finish(job, code=None)
        assert has_begun.is_set() or result.code == 0, result
        return result if has_begun.is_set() else None

    def after(self, fault: Fault, request: Request) -> Reply | None:
        """Handles a request after the fault has begun."""
        if fault == Fault.OUTAGE:
            return UNAVAILABLE
        # A killed job may have sent further requests at the same time. On a cluster, the workers go on.
        return request.forward() if fault == Fault.LOST_REPLY or "--cluster" in self.command else None

    def recover(self, result: Result, after_kill: list[str] | None = None) -> str:
        """Does what the interrupted job has advised, a day later. Returns the steps that it took."""
        user = self.user
        if "--cluster" not in self.command:
            # The last requests of a killed job must not take effect in the middle of this.
            wait_for("the end of its requests", lambda: not user.proxy.open_connections)
        user.end_faults()
        state = self.state()
        if result.code == 0 or re.search(r'"output_written": ?true', result.text):
            assert state == "new", (state, result)
        user.proxy.abort_uploads()
        collect = ["mr", "collect", self.url]
        if state == "unfinished":
            (collect,) = advice(user.run("mr", "cat", self.url, code=1))
        steps = [state]
        commands = [after_kill or collect] if result.code == -signal.SIGKILL else advice(result)
        has_succeeded = result.code == 0
        if commands:
            collected = user.run(*commands[0], code=None)
            has_succeeded = "run the job again" not in collected.error
            has_nothing_to_do = collected.code == 1 and NOTHING_PENDING in collected.error
            assert collected.code == (0 if has_succeeded and not has_nothing_to_do else 1), (result, collected)
            steps.append("collect")
        if not has_succeeded:
            assert self.state() == "old", (steps, result)
            user.run(*self.command)
            steps.append("run again")
        assert self.state() == "new", (steps, result)
        if "--cluster" in self.command:
            wait_for("the cleanup", lambda: not self.leftovers())
        assert not self.leftovers(), (self.leftovers(), steps, result)
        return ", ".join(steps + user.leftovers("out"))

    def leftovers(self) -> list[str]:
        """Leaves out the note for a command that ended while it deleted `_SUCCESS`, and might only be slow."""
        return [name for name in self.user.leftovers("out") if name != "copied"]


def advice(result: Result) -> list[list[str]]:
    """Returns the arguments of each `quorate mr collect` in backquotes."""
    return [shlex.split(command) for command in re.findall("`quorate (mr collect [^`]*)`", result.text)]


def at_request(index: int) -> Condition:
    """Counts from the first completion of an upload."""
    seen: list[Request] = []

    def is_due(request: Request) -> bool:
        if seen or request.completes_upload:
            seen.append(request)
        return len(seen) > index

    return is_due


def interrupt_each_request(user: User, shape: Shape, faults_of_reads: list[Fault]) -> None:
    trial = Replacement(user, shape)
    requests: list[Request] = []

    def record(request: Request) -> bool:
        if requests or request.completes_upload:
            requests.append(request)
        return False

    trial.interrupt(Fault.LOST_REPLY, record)
    assert requests and trial.state() == "new" and not user.leftovers("out")
    outcomes: list[str] = []

    def case(fault: Fault, index: int, user: User) -> None:
        replacement = Replacement(user, shape)
        # Each attempt of the commit would wait for the end of the outage.
        options = ["--attempts", "1"] if fault == Fault.OUTAGE else []
        result = replacement.interrupt(fault, at_request(index), *options, *(["--json"] if index % 2 else []))
        assert result or (index >= len(requests) - VARYING_REQUESTS and replacement.state() == "new"), requests
        outcomes.append(f"{fault.value}: {replacement.recover(result)}" if result else "not reached")

    # The outages come first, so that the other cases run while they last.
    user.run_cases(
        {
            f"{fault.value}-{index}-{request.method}": partial(case, fault, index)
            for fault in reversed(Fault)
            for index, request in enumerate(requests)
            if fault in faults_of_reads or request.method not in ("GET", "HEAD")
        }
    )
    print(f"{user.name}: {len(requests)} requests: {json.dumps(Counter(outcomes), sort_keys=True)}\n", end="")


def check_each_request_of_a_job_that_reads_its_output(user: User) -> None:
    shape = MORE_PARTS if isinstance(user.server, MinIO) else FEWER_PARTS
    # A kill after a read leaves the same as a kill before it.
    interrupt_each_request(user, shape, [Fault.KILL_BEFORE, Fault.LOST_REPLY, Fault.OUTAGE])


def check_each_write_of_a_job_with_another_input(user: User) -> None:
    shape = FEWER_PARTS if isinstance(user.server, MinIO) else MORE_PARTS
    interrupt_each_request(user, Shape(shape.old_parts, shape.new_parts, reads_its_output=False), [])


def points(user: User) -> dict[str, Condition]:
    """Returns the requests at which a replacement enters its next phase."""
    success, part = user.key("out/_SUCCESS"), user.key("out/part-r-00001")
    return {
        "completion": lambda request: request.completes_upload,
        "deletion": lambda request: request.deletes and (request.key == success or success.encode() in request.body),
        "part": lambda request: request.publishes and request.key == part,
        "success": lambda request: request.publishes and request.key == success,
    }


def check_interruptions_on_a_cluster(user: User) -> None:
    address, _ = user.start_node("jobs", settings=JOBS)
    user.start_workers(2, slots=4)

    def case(fault: Fault, point: str, user: User) -> None:
        user.use(address)
        replacement = Replacement(user, FEWER_PARTS, "--cluster", "--name", user.mark, *user.credentials)
        options = ["--attempts", "1"] if fault == Fault.OUTAGE else []
        result = replacement.interrupt(fault, points(user)[point], *options)
        assert result
        user.end_faults()
        (number,) = (str(job["job"]) for job in user.json("mr", "list") if job["name"] == user.mark)
        wait_for("the end of the job", lambda: user.json("mr", "status", number)["state"] != "running")
        if user.json("mr", "status", number)["output_written"]:
            assert replacement.state() == "new", result
        replacement.recover(result, ["mr", "collect", number] if fault == Fault.KILL_AFTER else None)

    cases = {f"{fault.value}-{it}": partial(case, fault, it) for fault in reversed(Fault) for it in points(user)}
    user.run_cases(cases)


def killed_in_the_middle(user: User) -> Replacement:
    replacement = Replacement(user, FEWER_PARTS)
    assert replacement.interrupt(Fault.KILL_BEFORE, points(user)["part"])
    user.end_faults()
    assert replacement.state() == "unfinished"
    return replacement


def check_collect_can_be_interrupted_and_repeated(user: User) -> None:
    replacement = killed_in_the_middle(user)
    collect = ["mr", "collect", replacement.url]
    user.refuse(points(user)["success"], DENIED)
    assert user.run(*collect, code=None).code != 0 and replacement.state() == "unfinished"
    user.end_faults()
    user.run(*collect)
    assert NOTHING_PENDING in user.run(*collect, code=1).error
    assert replacement.state() == "new" and not replacement.leftovers()
    assert "no complete output" in user.run("mr", "collect", user.url("nothing"), code=1).error


def check_collect_does_not_take_the_earlier_output_for_a_success(user: User) -> None:
    replacement = Replacement(user, FEWER_PARTS)
    has_arrived, _ = user.hold(lambda request: request.part > 0)
    job = user.start(*replacement.command)
    await_event(has_arrived, job)
    job.send_signal(signal.SIGINT)
    user.finish(job, 130)
    user.run("mr", "collect", replacement.url, code=1)
    assert replacement.state() == "old"


def check_an_overtaken_or_cancelled_job_is_not_collected(user: User) -> None:
    user.start_node("jobs", settings=JOBS)
    user.start_workers(1, slots=2)
    replacement = Replacement(user, FEWER_PARTS, "--cluster", *user.credentials)

    def leave_staged() -> str:
        """Returns the number of a job that has succeeded without its client."""
        assert replacement.interrupt(Fault.KILL_BEFORE, points(user)["completion"])
        number = str(max(job["job"] for job in user.json("mr", "list")))
        wait_for("its success", lambda: user.json("mr", "status", number)["state"] == "succeeded")
        return number

    cancelled = leave_staged()
    assert "already in" not in user.run("mr", "collect", cancelled, "-o", "-", code=None).text
    user.run("mr", "cancel", cancelled)
    user.run("mr", "collect", replacement.url, code=1)
    assert replacement.state() == "old"

    overtaken = leave_staged()
    user.put("other/line", b"other\n")
    user.run("mr", "run", "wc", "-i", user.url("other"), "-o", replacement.url, "--overwrite", "--reducers", "1")
    user.run("mr", "collect", overtaken, code=1)
    assert not any(user.json("mr", "status", number)["output_written"] for number in (cancelled, overtaken))
    assert user.objects("out") == {"_SUCCESS": b"", "part-r-00000": b"other\t1\n"} and not user.leftovers("out")

    user.run("mr", "run", "wc", "-i", user.url("other"), "-o", "local", "--cluster", "--detach", *user.credentials)
    collected = user.run("mr", "collect", str(int(overtaken) + 1), "-o", user.url("elsewhere"), code=None)
    assert (collected.code != 0 or user.names("elsewhere")) and not (user.directory / "s3:").exists(), collected


def check_deleted_objects_with_versions_do_not_count(user: User) -> None:
    """Both servers still list the directory of an object whose latest version is a deletion."""
    user.bucket = VERSIONED
    user.put("in/line", b"a\n")
    job = ["mr", "run", "wc", "-i", user.url("in"), "-o", user.url("out"), "--reducers", "1"]

    def delete_all() -> None:
        for name in user.names("out"):
            user.server.expect("DELETE", user.key(f"out/{name}"), bucket=VERSIONED)

    counts = []
    for _ in range(8):
        requests = user.record_requests()
        user.run(*job, "--overwrite")
        counts.append(len(requests))
    assert counts[-1] <= counts[2] + VARYING_REQUESTS, counts
    assert NOTHING_PENDING in user.run("mr", "collect", user.url("out"), code=1).error
    delete_all()
    user.put("out/part-r-00007", b"not of a job\n")
    assert "has no _SUCCESS" in user.run(*job, "--overwrite", code=1).error
    user.put("out/sub/object", b"a\n")
    delete_all()
    user.run(*job)
    user.run(*job, "--overwrite")
    assert user.run("mr", "cat", user.url("out")).output == "a\t1\n"


def check_a_later_job_keeps_the_only_copy_until_it_has_succeeded(user: User) -> None:
    replacement = killed_in_the_middle(user)
    user.put("other/line", b"other\n")
    later = ["mr", "run", "-i", user.url("other"), "-o", replacement.url, "--overwrite"]
    # Its input is half old and half new.
    (collect,) = advice(user.run(*replacement.command, code=1))
    user.run(*later, "--mapper", "exit 3", code=1)
    has_arrived, _ = user.hold(lambda request: request.part > 0)
    killed = user.start(*later, "--mapper", "cat")
    await_event(has_arrived, killed)
    killed.kill()
    user.finish(killed, -signal.SIGKILL)
    user.run(*collect)
    assert replacement.state() == "new"


def check_a_later_job_that_succeeds_removes_the_earlier_replacement(user: User) -> None:
    url = killed_in_the_middle(user).url
    user.put("other/line", b"other\n")
    user.run("mr", "run", "wc", "-i", user.url("other"), "-o", url, "--overwrite", "--reducers", "1")
    assert not user.leftovers("out")
    user.run("mr", "collect", url, code=1)
    assert user.objects("out") == {"_SUCCESS": b"", "part-r-00000": b"other\t1\n"}


def check_collect_beside_the_job_loses_nothing(user: User) -> None:
    def case(point: str, user: User) -> None:
        replacement = Replacement(user, FEWER_PARTS)
        has_arrived, release = user.hold(points(user)[point])
        job = user.start(*replacement.command)
        await_event(has_arrived, job)
        user.run("mr", "collect", replacement.url, code=None)
        release.set()
        result = user.finish(job, code=None)
        if replacement.state() != "new":
            replacement.recover(result)

    user.run_cases({point: partial(case, point) for point in points(user)})


def check_a_paused_replacement_cannot_mix_with_a_later_output(user: User) -> None:
    def case(point: str, user: User) -> None:
        replacement = Replacement(user, FEWER_PARTS)
        has_arrived, release = user.hold(points(user)[point])
        paused = user.start(*replacement.command)
        await_event(has_arrived, paused)
        user.put("other/line", b"other\n")
        user.run("mr", "run", "wc", "-i", user.url("other"), "-o", replacement.url, "--overwrite", "--reducers", "1")
        later = user.objects("out")
        release.set()
        result = user.finish(paused, code=None)
        if user.objects("out") != later:
            assert replacement.state() == "new", result
        else:
            # At its last step, the paused job had all its parts in place before the later one began.
            assert result.code != 0 or point == "success", result

    # A deletion that is on its way cannot be revoked.
    user.run_cases({point: partial(case, point) for point in points(user) if point != "deletion"})
