"""Nodes on separate machines that join one private network."""

from collections.abc import Sequence
from dataclasses import replace
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path
from typing import Any

from deployments.ensemble.workload.model import Workload
from deployments.ensemble.workload.networks import Network
from deployments.networks.rules.names import InstanceNames
from deployments.networks.rules.wire import (
    AddressShare,
    NetworkMember,
    NetworkPlan,
    Report,
    Segment,
    Way,
)
from tests.integration.docker_rig import Rig, wait_for
from tests.support.engine_machines import Machine
from workers.docker.engine import Engine
from workers.docker.executor import DockerExecutor
from workers.docker.rules.container import format_container_name
from workers.executors.base import NetworkMembership

SUBNET = IPv4Network("10.217.4.0/22")
SERVE = "mkdir /tmp/www; echo $0 > /tmp/www/index.html; exec httpd -f -p 8080 -h /tmp/www"


class MemberNode(Rig):
    """A node on a machine of the world. Its executor sees that machine's addresses and routes."""

    def __init__(self, machine: Machine, home: Path, deployment: str = "") -> None:
        super().__init__(home)
        self.machine, self.id = machine, machine.plan.name
        self.deployment = deployment or self.deployment
        self.networks: tuple[Network, ...] = ()
        self.restart()

    def restart(self) -> None:
        self.docker = DockerExecutor(
            self.node, self.home, engine=Engine({"DOCKER_HOST": self.machine.docker_host})
        )

    def serve(self, name: str, instance: str = "", **params: Any) -> str:
        naming = InstanceNames(name, (name,), places=Workload.from_params(params).attachments)
        allocation = f"{self.deployment}_node.{instance or name}"
        with self.machine.inside.entered():
            command = ("sh", "-c", SERVE, instance or name)
            return self.start(*command, allocation_id=allocation, dns_name=name, naming=naming, params=params)

    def join(self, plan: NetworkPlan, *, guest: bool = False) -> Report:
        hosts = (IPv4Address(self.machine.plan.address),)
        wish = NetworkMembership(
            deployment_id=self.deployment, member_id=self.id, plan=plan, hosts=hosts, guest=guest
        )
        with self.machine.inside.entered():
            return self.docker.join_network(replace(wish, networks=self.networks))

    def page(self, execution: str, host: str) -> str:
        command = ["timeout", "2", "wget", "-qO-", f"http://{host}:8080/"]
        code, text = self.docker.run_inside(execution, command, timeout_s=20, max_bytes=1000)
        return "" if code else text.decode().strip()

    def fetch_in_one_off(self, host, networks):
        """Fetch a page with the very first lookup of a new container."""
        command = ("timeout", "5", "wget", "-qO-", f"http://{host}:8080/")
        with self.machine.inside.entered():
            return self.run(*command, params={"in_networks": networks})[1]

    def query_dns(self, execution, name, server):
        command = ["nslookup", "-type=a", name, server]
        return self.docker.run_inside(execution, command, timeout_s=20, max_bytes=1000)[1].decode()

    def get_router_address(self, execution):
        container = self.machine.client.api.inspect_container(format_container_name(self.node, execution))
        return container["HostConfig"]["Dns"][0]

    def containers(self) -> list[Any]:
        return self.machine.client.api.containers(all=True, filters={"label": f"dms.node={self.node}"})


def make_subnet_plan(
    nodes: Sequence[MemberNode], subnets: dict[str, IPv4Network], reports: Sequence[Report] = ()
) -> NetworkPlan:
    """Return a plan in which each node has eight addresses from the top of each subnet, and those that it holds."""
    members = []
    for number, node in enumerate(nodes, 2):
        report = next((one for one in reports if one.member == node.id), Report(member=node.id))
        shares = []
        for key, subnet in subnets.items():
            block = list(subnet.subnets(new_prefix=29))[-number]
            held = (at for one in report.holdings if one.segment.key == key for at in one.addresses)
            ranges = (block, *(IPv4Network(at) for at in held if at not in block))
            shares.append(AddressShare(segment=key, ranges=ranges, router=block[-1]))
        members.append(
            NetworkMember(id=node.id, shares=shares, public_key=report.public_key, endpoints=report.endpoints)
        )
    return NetworkPlan(
        generation=1 + max((one.generation for one in reports), default=0),
        segments=[Segment(key=key, subnet=subnet) for key, subnet in subnets.items()],
        members=members,
        names=[name for one in reports for name in one.names],
    )


def link_members(nodes: Sequence[MemberNode], subnets: dict[str, IPv4Network]) -> NetworkPlan:
    """Go through the generations of a plan until the machines have a way to each other, and know all names."""
    reports = [one.join(make_subnet_plan(nodes, subnets)) for one in nodes]
    assert all(one.public_key and not one.taken for one in reports), reports
    plan = make_subnet_plan(nodes, subnets, reports)

    def are_linked() -> bool:
        return [link.way for one in nodes for link in one.join(plan).links] == [Way.DIRECT] * 2

    wait_for(are_linked, "the link")
    return plan


def exchange_names(nodes: Sequence[MemberNode], plan: NetworkPlan) -> NetworkPlan:
    """Bring the names of each machine to the other one."""
    names = tuple(name for one in nodes for name in one.join(plan).names)
    plan = plan.model_copy(update={"names": names, "generation": plan.generation + 1})
    for one in nodes:
        one.join(plan)
    return plan
