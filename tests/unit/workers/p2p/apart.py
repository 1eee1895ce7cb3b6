"""A libp2p host in a process of its own, so that it may be in a network of its own; asked by its socket as any.

`python -m tests.unit.workers.p2p.apart FOLDER`, with what it is to be as JSON on stdin; it ends with stdin.
"""

from __future__ import annotations

import json
import sys
import time
from pathlib import Path

import trio

from capabilities.key.rules.keys import KeyType, PrivateKey
from tests.support.node.p2p_hosts import RunningHost
from workers.p2p.loop.connections.hole_punching import HolePuncher
from workers.p2p.loop.outside import WantedPeer
from workers.p2p.rules.settings import HostSettings


def punch_at_the_worst_moment() -> None:
    """Let all hosts think of hole punching at the same time, as they do now and then by chance."""
    initiate = HolePuncher.initiate_hole_punch

    async def together(self, peer_id):
        await trio.sleep(4 - time.time() % 4)
        return await initiate(self, peer_id)

    HolePuncher.initiate_hole_punch = together


def main() -> None:
    """Run until nobody holds our stdin any more."""
    punch_at_the_worst_moment()
    said = json.loads(sys.stdin.readline())
    seed = bytes.fromhex(said["seed"])
    host = RunningHost(PrivateKey(KeyType.Ed25519, seed), Path(sys.argv[1]))
    host.wants = [WantedPeer(peer_id, ()) for peer_id in said["wants"]]
    host.start(HostSettings(seed=seed, listen=tuple(said["listen"]), bootstrap=tuple(said["bootstrap"])))
    print("up", flush=True)
    sys.stdin.read()
    host.stop()


if __name__ == "__main__":
    main()
