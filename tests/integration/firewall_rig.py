"""A node on a machine in namespaces without a way out, with mock servers on the machine, beside it and far away."""

from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from node.firewall.rules.policy import Egress, Reach
from tests.integration.docker_rig import Rig
from tests.support.engine_machines import (
    BEYOND,
    INTERNET,
    INTERNET_NAME,
    Machine,
    MachineNetwork,
    create_machines,
)
from tests.support.namespaces import MOCK_PORT, Mock
from tests.support.require import require
from workers.docker.engine import Engine
from workers.firewall import rules

OPEN, GUEST, SEALED = Egress(), Egress(Reach.INTERNET), Egress(Reach.NOTHING)
SERVE = ("sh", "-c", "echo served >/tmp/index.html; exec httpd -f -p 80 -h /tmp")
# Prints the name of each `name=address` that answers.
DIAL = """for one; do
    (timeout 3 wget -q -O - "http://${one#*=}/" | grep -q . && echo "${one%%=*}") 2>/dev/null &
done; wait"""
FAR = {"internet", "by name"}


@dataclass
class Place:
    """A machine, and the mock servers around it."""

    world: MachineNetwork
    machine: Machine
    on_machine: Mock
    on_lan: Mock

    @property
    def targets(self) -> dict[str, str]:
        """The addresses of the mock servers."""
        machine = self.machine
        hosts = {"internet": INTERNET, "by name": INTERNET_NAME, "router": machine.router}
        hosts |= {"machine": machine.lan_address, "machine's public": machine.plan.address}
        hosts |= dict(zip(("private", "carrier", "link-local"), BEYOND, strict=True))
        return {name: f"{host}:{MOCK_PORT}" for name, host in hosts.items()}

    def nft(self, commands: str) -> str:
        """Run commands of nftables on the machine."""
        return self.machine.inside.run("nft", "-f", "-", stdin=commands)


class GuardedRig(Rig):
    """A node on the machine of a place."""

    def __init__(self, home: Path, place: Place) -> None:
        self.engine = Engine({"DOCKER_HOST": place.machine.docker_host})
        super().__init__(home, self.engine, "")
        self.place = place
        self.firewall = self.docker.firewall
        self.table = f"inet {rules.format_table_name(self.node)}"

    def serve(self, egress: Egress, name: str = "app", deployment: str = "", **changes: Any) -> str:
        """Start a web server, and return its execution."""
        deployment = deployment or self.deployment
        ids = {"deployment_id": deployment, "allocation_id": f"{deployment}_node.{name}"}
        return self.start(*SERVE, egress=egress, dns_name=name, type="service", **ids, **changes)

    def inside(self, execution_id: str, *argv: str) -> str:
        """Run a command in an execution, and return its output."""
        return self.docker.run_inside(execution_id, argv, timeout_s=30, max_bytes=1 << 16)[1].decode()

    def reached(self, execution_id: str, more: Mapping[str, str] | None = None) -> set[str]:
        """Return the names of the place's targets, and of `more`, that answer an execution."""
        return set(
            self.inside(execution_id, *make_dial_command(self.place.targets | dict(more or {}))).splitlines()
        )

    def rules(self) -> str:
        """Return the node's table; "" without one."""
        there = self.table in self.place.nft("list tables")
        return self.place.nft(f"list table {self.table}") if there else ""

    def left(self) -> list[str]:
        """Return the node's containers and networks."""
        api, marks = self.place.machine.client.api, {"label": [f"dms.node={self.node}"]}
        containers = api.containers(all=True, filters=marks)
        return [
            *(one["Names"][0] for one in containers),
            *(one["Name"] for one in api.networks(filters=marks)),
        ]


def make_dial_command(targets: Mapping[str, str]) -> list[str]:
    """Return the command that prints the names of the targets that answer."""
    return ["sh", "-c", DIAL, "dial", *(f"{name}={address}" for name, address in targets.items())]


@contextmanager
def create_place() -> Iterator[Place]:
    """Give a machine with a public address and a local network."""
    require("nft")
    with create_machines("") as made, ExitStack() as stack:
        (machine,) = made.machines
        near = (stack.enter_context(one.serving("near")) for one in (machine.inside, machine.lan))
        stack.enter_context(made.internet.serving("far"))
        yield Place(made, machine, *near)


@pytest.fixture(scope="module")
def place() -> Iterator[Place]:
    with create_place() as made:
        yield made


@pytest.fixture
def node(place: Place, tmp_path: Path) -> Iterator[GuardedRig]:
    """A node with an empty home. The test's thread is on its machine."""
    made = GuardedRig(tmp_path, place)
    place.on_lan.arrivals.clear()
    place.on_machine.arrivals.clear()
    with place.machine.inside.entered():
        yield made
        made.clean(place.machine.client)


@pytest.fixture
def kernel_without_inet_fib(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make the kernel refuse each ruleset with `fib` in a table of the family `inet`, as those of WSL2 do."""
    render = rules.render_firewall_ruleset

    def render_for_wsl(node_did: str, *arguments: Any, **options: Any) -> str:
        ruleset = render(node_did, *arguments, **options)
        is_inet = f"table inet {rules.format_table_name(node_did)} {{" in ruleset
        return ruleset.replace("fib ", "nonsense ") if is_inet else ruleset

    monkeypatch.setattr(rules, "render_firewall_ruleset", render_for_wsl)
