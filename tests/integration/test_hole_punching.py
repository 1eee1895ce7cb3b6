"""Two sites behind NATs of their own: a relay connects them, and then they need it no more.

Each is in a network namespace behind a router that translates addresses and lets nothing in that was not asked for.
"""

from __future__ import annotations

import json
import os
import secrets
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

pytest.importorskip("libp2p")

from capabilities.key.rules.keys import KeyType, PrivateKey
from dmsweb.testbed.shell import build_netns_prefix, run_ip_batch, run_program
from node.actors.rules.envelope import Envelope
from node.peers.rules.delivery import Unreachable
from tests.support.node.p2p_hosts import RunningHost
from tests.support.require import ROOT, require
from tests.support.services import wait_for

pytestmark = pytest.mark.xdist_group("libp2p")
PUBLIC = "203.0.113.{}"
PORT = 9000
# Where the first try comes at a bad moment, the next one is soon.
AGAIN = {"DMS_P2P_DIRECT_AGAIN_S": "5"}


class Internet:
    """A public network with a host of its own, and homes behind routers."""

    def __init__(self) -> None:
        self.prefix = f"dms-nat{secrets.token_hex(2)}"
        self.public = f"{self.prefix}-public"
        self.made: list[str] = []
        run_ip_batch([f"netns add {self.public}"])
        self.made.append(self.public)
        run_ip_batch(
            [
                "link set lo up",
                "link add wire type bridge",
                f"addr add {PUBLIC.format(1)}/24 dev wire",
                "link set wire up",
            ],
            self.public,
        )

    def home(self, number: int, masquerade: str) -> str:
        """Return the namespace of a machine behind a router; `masquerade`: more words for how ports are translated."""
        router, home = f"{self.prefix}-r{number}", f"{self.prefix}-h{number}"
        run_ip_batch([f"netns add {router}", f"netns add {home}"])
        self.made += [router, home]
        run_ip_batch(
            [
                f"link add name r{number} netns {self.public} type veth peer name wan netns {router}",
                f"link add name lan netns {router} type veth peer name eth0 netns {home}",
            ]
        )
        run_ip_batch([f"link set r{number} master wire up"], self.public)
        lan = f"192.168.{number}"
        run_ip_batch(
            [
                f"addr add {PUBLIC.format(number)}/24 dev wan",
                f"addr add {lan}.1/24 dev lan",
                "link set wan up",
                "link set lan up",
            ],
            router,
        )
        run_ip_batch(
            [
                f"addr add {lan}.2/24 dev eth0",
                "link set lo up",
                "link set eth0 up",
                f"route add default via {lan}.1",
            ],
            home,
        )
        rules = (
            "echo 1 >/proc/sys/net/ipv4/ip_forward",
            f"iptables -t nat -A POSTROUTING -o wan -j MASQUERADE {masquerade}",
            "iptables -A INPUT -i wan -j DROP",
            "iptables -A FORWARD -i wan -m conntrack --ctstate ESTABLISHED,RELATED -j ACCEPT",
            "iptables -A FORWARD -i wan -j DROP",
        )
        run_program(*build_netns_prefix(router), "sh", "-ec", "\n".join(rules))
        return home

    def turned_away(self, number: int) -> int:
        """Return how many packets a router has not let in."""
        listed = run_program(
            *build_netns_prefix(f"{self.prefix}-r{number}"), "iptables", "-L", "INPUT", "-nvx"
        )
        return int(next(line.split()[0] for line in listed.splitlines() if "DROP" in line.split()[2:3]))

    def remove(self) -> None:
        """Take everything away."""
        run_ip_batch([f"netns del {name}" for name in self.made])


class Apart(RunningHost):
    """A host in a namespace, asked from here."""

    process: subprocess.Popen[str]

    def begin(self, netns: str, where: str, knows: list[str], bootstrap: list[str]) -> None:
        """Start it, and wait until it listens."""
        self.addresses = (f"/ip4/{where}/tcp/{PORT}/p2p/{self.peer_id}",)
        program = [sys.executable, "-m", "tests.unit.workers.p2p.apart", str(self.folder)]
        with (self.folder / "log").open("w") as log:
            self.process = subprocess.Popen(
                [*build_netns_prefix(netns), *program],
                cwd=ROOT,
                env={**os.environ, **AGAIN},
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                text=True,
            )
        assert self.process.stdin is not None
        assert self.process.stdout is not None
        listen = [f"/ip4/0.0.0.0/tcp/{PORT}", f"/ip4/0.0.0.0/udp/{PORT}/quic-v1"]
        said = {"seed": self.key.seed().hex(), "listen": listen, "wants": knows, "bootstrap": bootstrap}
        self.process.stdin.write(f"{json.dumps(said)}\n")
        self.process.stdin.flush()
        assert self.process.stdout.readline() == "up\n", (self.folder / "log").read_text()[-3000:]

    def finish(self) -> None:
        """End it at once."""
        self.process.kill()
        self.process.communicate()

    def ways(self, other: RunningHost) -> list[str]:
        """Return by which addresses it is connected with another one."""
        found: list[str] = self.peers().get(other.peer_id, {}).get("addresses", [])
        return found

    def reaches(self, other: RunningHost) -> bool:
        """Say whether a question is answered."""
        try:
            # Not for long: it is asked again.
            answer = self.send_envelope(f"/p2p/{other.peer_id}", self.envelope(other.handle), connect_s=3.0)
        except Unreachable:
            return False
        return Envelope.parse(answer).sender == other.handle


@pytest.fixture
def internet() -> Iterator[Internet]:
    require("root")
    require("docker")  # whose packages bring iptables
    made = Internet()
    try:
        yield made
    finally:
        made.remove()


def three(internet: Internet, folder: Path, stack: ExitStack, masquerade: str = "") -> list[Apart]:
    """Return a relay and two hosts behind routers, which know each other."""
    hosts = []
    for name in ("relay", "here", "there"):
        (folder / name).mkdir()
        hosts.append(Apart(PrivateKey.generate(KeyType.Ed25519), folder / name))
    relay, *homes = hosts
    relay.begin(internet.public, PUBLIC.format(1), [one.peer_id for one in homes], [])
    stack.callback(relay.finish)
    for number, host in enumerate(homes, 2):
        others = [one.peer_id for one in homes if one is not host]
        home = internet.home(number, masquerade)
        host.begin(home, f"192.168.{number}.2", others, list(relay.addresses))
        stack.callback(host.finish)
    return hosts


def test_hosts_behind_nats_connect_directly_after_hole_punching(internet: Internet, tmp_path: Path) -> None:
    with ExitStack() as stack:
        relay, here, there = three(internet, tmp_path, stack)
        wait_for(lambda: here.reaches(there), what="a way through the relay")
        through = f"/ip4/{PUBLIC.format(3)}/tcp/{PORT}"
        wait_for(lambda: through in here.ways(there), what="a way through both routers", timeout_s=60)
        relay.finish()
        wait_for(lambda: here.ways(there) == [through], what="the relay's end", timeout_s=60)
        assert here.reaches(there)
        assert there.reaches(here)
        wait_for(
            lambda: len(here.peers().get(there.peer_id, {}).get("topics", [])) == 4, what="gossip without it"
        )


def test_symmetric_nat_keeps_using_the_relay(internet: Internet, tmp_path: Path) -> None:
    with ExitStack() as stack:
        relay, here, there = three(internet, tmp_path, stack, "--random-fully")
        wait_for(lambda: here.reaches(there), what="a way through the relay")
        wait_for(lambda: internet.turned_away(2) and internet.turned_away(3), what="a try from both sides")
        assert here.ways(there) == [f"/p2p/{relay.peer_id}/p2p-circuit"]
        assert there.reaches(here)
