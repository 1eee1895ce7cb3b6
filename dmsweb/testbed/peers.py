"""Connect the sites of a test-bed with invitations, add worker nodes, and onboard all machines."""

from __future__ import annotations

import shlex
import sys
import time
from collections.abc import Mapping
from concurrent.futures import Executor
from itertools import combinations
from typing import Any

from capabilities.config.numbers import NUMBERS
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from dmsweb.cli.common.client import Client
from dmsweb.cli.node.hosts import leader_await
from dmsweb.home import Home
from dmsweb.testbed import site as machine
from dmsweb.testbed.rules.plan import SitePlan
from dmsweb.testbed.shell import run, within

# The paths that each site may call at each other: the public ones, and those for bids and jobs.
ALLOWED = ("/public", "/dms/deployment")
MEMORY_DIVISOR = 4
LOOK_S = 0.2


def join_all(sites: tuple[SitePlan, ...], pool: Executor) -> None:
    """Make all sites peers of each other."""
    list(pool.map(lambda both: join(*both), combinations(sites, 2)))


def join(host: SitePlan, guest: SitePlan) -> None:
    """Let `guest` join `host`, with the same rights both ways."""
    rights = {"Can": list(ALLOWED), "Want": list(ALLOWED), "Note": guest.name}
    link = _client(host).call("/dms/node/peers/invite", rights)["Link"]
    _client(guest).call("/dms/node/peers/join", {"Link": link})


def multiaddr(site: SitePlan) -> str:
    """Wait for the site's libp2p host and return its address; raise Refusal if it does not start."""
    said: dict[str, Any] = {}
    until = time.monotonic() + NUMBERS.ready_timeout_s
    while time.monotonic() < until:
        said = _client(site).call("/dms/node/peers/self", {})
        if said["Network"]["addresses"]:
            return str(said["Network"]["addresses"][0])
        time.sleep(LOOK_S)
    detail = f"the libp2p host of {site.name} does not start: {said['Network']['detail']}"
    raise Refusal("testbed_failed", detail, status=500)


def found(sites: tuple[SitePlan, ...]) -> None:
    """Wait until all sites know each other; raise Refusal with the incomplete ones otherwise."""
    until = time.monotonic() + NUMBERS.ready_timeout_s
    while True:
        missing = [
            f"{site.name} knows {len(known)} of {len(sites) - 1}"
            for site in sites
            if len(known := _reached(site)) < len(sites) - 1
        ]
        if not missing:
            return
        if time.monotonic() > until:
            raise Refusal(
                "testbed_failed", f"some sites have not found all others: {', '.join(missing)}", status=500
            )
        time.sleep(LOOK_S)


def _reached(site: SitePlan) -> list[str]:
    peers = _client(site).call("/dms/node/peers/list", {})["Peers"]
    return [peer["did"] for peer in peers if peer["reach"] == "reachable" and peer["rtt_ms"] is not None]


def enlist(host: SitePlan, worker: SitePlan, transport: Mapping[str, str]) -> None:
    """Make a machine a worker node of the host's site, with the command from an invitation."""
    given = _client(host).call("/dms/node/workers/invite", {"Node": worker.name, "Host": worker.is_host})[
        "Command"
    ]
    if worker.is_host:
        leader_await(_client(host))
    words = shlex.split(given)[1:]
    command = (sys.executable, "-P", "-m", "dmsweb.cli", *words, "--detach")
    run(
        *within(worker.netns),
        *machine.NAMED,
        worker.name,
        *command,
        environment={**machine.environment(worker), **transport},
        called=f"{DMS} worker on {worker.name}",
    )


def onboard(site: SitePlan, host: SitePlan | None = None) -> None:
    """Onboard one core, a quarter of the memory and some disk of a machine. For a worker node, `host` is its site."""
    client = _client(host or site)
    which = {"Node": site.name} if host else {}
    until = time.monotonic() + NUMBERS.testbed_end_timeout_s
    while True:
        spec = client.call("/dms/node/hardware/spec", which)
        ram = int(spec["Resources"]["ram"]["size"]) // MEMORY_DIVISOR
        offer = {
            "cpu": {"cores": 1},
            "ram": {"size": f"{ram >> 20}MiB"},
            "disk": {"size": f"{NUMBERS.testbed_disk_bytes >> 20}MiB"},
        }
        wanted = {"NoGPU": True, "Config": {"onboarded_resources": offer}} | which
        try:
            client.call("/dms/node/onboarding/onboard", wanted)
            return
        except Refusal as refusal:
            # A worker measures its machine shortly after its start.
            if (ram and refusal.code != "not_measured") or time.monotonic() > until:
                raise
        time.sleep(LOOK_S)


def _client(site: SitePlan) -> Client:
    return Client.to(Home(site.home))
