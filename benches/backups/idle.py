"""What the follower of an idle cluster with four shards does in 20 seconds, in which a lease is renewed each second.

It counts the requests to the bucket and the new files. The simulation has the idle hour.
"""

import time

from launcher import wait_for
from rig import Rig, cpu_s, url
from s3 import Proxy, Reply, Request


def measure(rig: Rig) -> None:
    seconds = 3 if rig.is_short else 20
    requests: list[Request] = []

    def record(request: Request) -> Reply:
        requests.append(request)
        return request.forward()

    def is_quiet() -> bool:
        requests.clear()
        time.sleep(3)
        return not requests

    rig.start_nodes(shards=4)
    lease = rig.json("lease", "grant", "1m", "--for", "key")["lease"]
    rig.run("put", "key", "value", "--lease", lease)
    with Proxy(rig.s3) as proxy:
        proxy.handler = record
        rig.environment |= rig.s3.variables(proxy.server_port)
        follower = rig.follow(url("idle/"))
        wait_for("the follower to finish its start", is_quiet)
        files, before_s, began = set(rig.s3.keys("idle/")), cpu_s(follower.process), time.monotonic()
        while time.monotonic() < began + seconds:
            rig.run("lease", "renew", lease)
            time.sleep(1)
        share = (cpu_s(follower.process) - before_s) / (time.monotonic() - began)
        new = set(rig.s3.keys("idle/")) - files
        print(f"{seconds} s: {len(new)} new files, {len(requests)} requests, the follower takes {share:.2%} of a core")
        rig.stop(follower)
