"""Connect the sites of a test-bed with invitations, add worker nodes, and onboard all machines."""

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
from dmsweb.cli.machines.hosts import wait_for_leader
from dmsweb.client.transport import Transport
from dmsweb.home import Home
from dmsweb.testbed import site as machine
from dmsweb.testbed.rules import MachineLayout
from dmsweb.testbed.shell import build_netns_prefix, run_program

# The paths that each site may call at each other: the public ones, and those for bids and jobs.
ALLOWED = ("/public", "/dms/deployment")
MEMORY_DIVISOR = 4
POLL_S = 0.2


def join_all(sites: tuple[MachineLayout, ...], pool: Executor) -> None:
    """Make all sites peers of each other. Of each pair, the first one invites."""
    list(pool.map(lambda both: join(*both), combinations(sites, 2)))


def join(host: MachineLayout, guest: MachineLayout, *, is_shared: bool = False) -> None:
    """Let `guest` join `host` or its shared pool, with the same rights both ways."""
    rights: dict[str, object] = {"Can": list(ALLOWED), "Want": list(ALLOWED), "Note": guest.name}
    if is_shared:
        rights["Shared"] = True
    link = _connect(host).call("/dms/node/peers/invite", rights)["Link"]
    _connect(guest).call("/dms/node/peers/join", {"Link": link})


def wait_for_multiaddr(site: MachineLayout) -> str:
    """Wait for the site's libp2p host and return its address; raise Refusal if it does not start."""
    response: dict[str, Any] = {}
    until = time.monotonic() + NUMBERS.ready_timeout_s
    while time.monotonic() < until:
        response = _connect(site).call("/dms/node/peers/self", {})
        if response["Network"]["addresses"]:
            return str(response["Network"]["addresses"][0])
        time.sleep(POLL_S)
    detail = f"the libp2p host of {site.name} does not start: {response['Network']['detail']}"
    raise Refusal("testbed_failed", detail, status=500)


def wait_for_discovery(sites: tuple[MachineLayout, ...]) -> None:
    """Wait until all sites know each other; raise Refusal with the incomplete ones otherwise."""
    until = time.monotonic() + NUMBERS.ready_timeout_s
    while True:
        missing = [
            f"{site.name} knows {len(reachable)} of {len(sites) - 1}"
            for site in sites
            if len(reachable := _list_reachable_peers(site)) < len(sites) - 1
        ]
        if not missing:
            return
        if time.monotonic() > until:
            raise Refusal(
                "testbed_failed", f"some sites have not found all others: {', '.join(missing)}", status=500
            )
        time.sleep(POLL_S)


def accept_all_sites(site: MachineLayout) -> None:
    """Accept the other members of the shared pool for the site's administrator, who has joined only one of them."""
    for did in _list_reachable_peers(site):
        _connect(site).call("/dms/node/deployment/consent/accept", {"Site": did})


def _list_reachable_peers(site: MachineLayout) -> list[str]:
    peers = _connect(site).call("/dms/node/peers/list", {})["Peers"]
    return [peer["did"] for peer in peers if peer["reach"] == "reachable" and peer["rtt_ms"] is not None]


def join_worker(host: MachineLayout, worker: MachineLayout, transport: Mapping[str, str]) -> None:
    """Make a machine a worker node of the host's site, with the command from an invitation."""
    join_command = _connect(host).call(
        "/dms/node/workers/invite", {"Node": worker.name, "Host": worker.is_host}
    )["Command"]
    if worker.is_host:
        wait_for_leader(_connect(host))
    arguments = shlex.split(join_command)[1:]
    command = (sys.executable, "-P", "-m", "dmsweb.cli", *arguments, "--detach")
    run_program(
        *build_netns_prefix(worker.netns),
        *machine.HOSTNAME_PREFIX,
        worker.name,
        *command,
        environment={**machine.build_environment(worker), **transport},
        display_name=f"{DMS} machines worker on {worker.name}",
    )


def onboard(site: MachineLayout, host: MachineLayout | None = None) -> None:
    """Onboard one core, a quarter of the memory and some disk of a machine. For a worker node, `host` is its site."""
    client = _connect(host or site)
    node_field = {"Node": site.name} if host else {}
    spec = client.call("/dms/node/hardware/spec", node_field)
    ram = int(spec["Resources"]["ram"]["size"]) // MEMORY_DIVISOR
    offer = {
        "cpu": {"cores": 1},
        "ram": {"size": f"{ram >> 20}MiB"},
        "disk": {"size": f"{NUMBERS.testbed_disk_bytes >> 20}MiB"},
    }
    request = {"NoGPU": True, "Config": {"onboarded_resources": offer}} | node_field
    client.call("/dms/node/onboarding/onboard", request)


def _connect(site: MachineLayout) -> Transport:
    return Transport.connect(Home(site.home))
