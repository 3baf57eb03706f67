"""How much `--latest` lacks after the loss of all machines.

Three nodes with four shards get 5,000 puts a second, and a follower writes to a bucket with `--interval 1s`. At a drawn
instant, all four processes are killed. The loss is the time from the answer to the first put that the restored cluster
lacks, until the kill.
"""

import json
import random
import time

from launcher import Nodes
from rig import Rig, url
from steady import Steady

# Each put has a key of its own.
KEYS = 1 << 30


def measure(rig: Rig) -> None:
    rate, kills = (500, 1) if rig.is_short else (5000, 5)
    losses = []
    for number in range(kills):
        place = url(f"loss-{number}/")
        nodes = rig.start_nodes(shards=4)
        steady = Steady(rig, nodes.name, nodes.native, KEYS)
        follower = rig.follow(place, "--interval=1s")
        # The kills are spread over the time between two files.
        steady.run(rate, 2.5 + (number + random.random()) / kills)
        killed = time.monotonic()
        rig.launcher.kill(follower.process)
        for node in Nodes.NODES:
            nodes.kill(node)
        steady.close()
        with rig.new_node():
            rig.run("restore", place, "--latest")
            values = [json.loads(line)["value"] for line in rig.run("range", "--json").output.splitlines()]
        saved = {int(value.split()[0]) for value in values if value != "tag"}
        lost = [put.answered for number, put in enumerate(steady.puts) if put.answered and number not in saved]
        losses.append(killed - min(lost, default=killed))
    print(f"lost: {', '.join(f'{loss:.2f}' for loss in losses)} s; at most {max(losses):.2f} s")
