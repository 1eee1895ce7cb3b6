"""Machines with a Docker Engine each but without a site, in namespaces without any way out.

    with create_machines("", "cone") as made:
        public, home = made.machines
        with home.lan.serving("printer") as printer, made.internet.serving("web"):
            home.client.containers.run(...)

Each machine has a local network (`lan`), whose router is its name server. It knows one name, INTERNET_NAME.
"""

import shutil
import tempfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from functools import cached_property
from pathlib import Path

import docker

from dmsweb.testbed import cleanup, engine, network
from dmsweb.testbed.network import BEYOND
from dmsweb.testbed.rules import (
    INTERNET,
    LAN_ROUTER,
    PUBLIC_NETWORK,
    BedLayout,
    LinkConditions,
    MachineLayout,
    make_pair,
)
from dmsweb.testbed.site import kill_machine
from tests.support.namespaces import Namespace
from tests.support.require import require

__all__ = [
    "BEYOND",
    "INTERNET",
    "INTERNET_NAME",
    "Machine",
    "MachineNetwork",
    "run_name_server",
    "create_machines",
]

INTERNET_NAME = "web.example"


@dataclass
class Machine:
    """One machine. `plan.address` is its public address, or that of its router."""

    plan: MachineLayout

    @property
    def docker_host(self) -> str:
        """The address of its engine."""
        return f"unix://{self.plan.socket}"

    @cached_property
    def client(self) -> docker.DockerClient:
        """A client of its engine, which has `dms.local/base:1`."""
        return docker.DockerClient(base_url=self.docker_host, timeout=120)

    @property
    def inside(self) -> Namespace:
        """The machine's own namespace."""
        return Namespace(self.plan.netns)

    @property
    def lan(self) -> Namespace:
        """Its local network, which holds `router`, `router6` and the addresses of BEYOND."""
        return Namespace(self.plan.lan_netns)

    @property
    def lan_address(self) -> str:
        """Its own address in the local network."""
        return self.plan.lan(self.plan.lan_number)

    @property
    def router(self) -> str:
        """The address of its router and name server."""
        return self.plan.lan(LAN_ROUTER)

    @property
    def router6(self) -> str:
        """The router's IPv6 address."""
        return self.plan.get_lan_ipv6_address(LAN_ROUTER)

    def reboot(self) -> None:
        """Lose all that a power failure takes (processes, rules, bridges), and start the engine again."""
        kill_machine(self.plan)
        engine.start(self.plan)


@dataclass
class MachineNetwork:
    """The machines, and the hub between them."""

    plan: BedLayout
    machines: list[Machine]
    links: LinkConditions = field(default_factory=LinkConditions)

    @property
    def internet(self) -> Namespace:
        """The hub, which holds INTERNET. Its interface to each machine is called `plan.name` of that machine."""
        return Namespace(self.plan.hub)

    def cut(self, one: Machine, other: Machine) -> None:
        """Drop all packets between two machines."""
        self._change(self.links.with_cuts({*self.links.cuts, make_pair(one.plan.name, other.plan.name)}))

    def heal(self) -> None:
        """Restore all links."""
        self._change(LinkConditions())

    def _change(self, links: LinkConditions) -> None:
        self.links = links
        network.apply_link_rules(self.plan, links)


@contextmanager
def run_name_server(site: MachineLayout) -> Iterator[None]:
    """Run the name server of a machine's local network."""
    require("dnsmasq")
    options = ("--keep-in-foreground", "--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--pid-file=")
    names = (f"--host-record={INTERNET_NAME},{INTERNET}", "--local=/#/")
    with Namespace(site.lan_netns).running("dnsmasq", *options, *names):
        yield


@contextmanager
def create_machines(*nats: str, engines: bool = True) -> Iterator[MachineNetwork]:
    """Give a machine for each argument: "" has a public address, "cone" and "symmetric" are behind such a NAT."""
    require("testbed")
    folder = Path(tempfile.mkdtemp(prefix="dms-world-"))
    kinds = {f"site{number}": nat for number, nat in enumerate(nats, 1) if nat}
    plan = BedLayout(folder, len(nats), PUBLIC_NETWORK, nats=kinds, lans=True)
    made = MachineNetwork(plan, [Machine(one) for one in plan.machines])
    with ExitStack() as stack:
        stack.callback(_remove, made)
        network.create_isolated(plan)
        for one in plan.machines:
            stack.enter_context(run_name_server(one))
        if engines:
            with ThreadPoolExecutor() as pool:
                list(pool.map(engine.start, plan.machines))
        yield made


def _remove(made: MachineNetwork) -> None:
    plan = made.plan
    for machine in made.machines:
        if "client" in vars(machine):
            machine.client.close()
    cleanup.kill_processes(network.list_namespaces(plan), rf"{plan.prefix}site\d+")
    network.remove(plan)
    cleanup.remove_cgroups(plan.prefix)
    for folder in (plan.run, plan.folder):
        shutil.rmtree(folder, ignore_errors=True)
