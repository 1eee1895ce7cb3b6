"""Check the rules that concern several members: names must exist, nodes must agree, and there are no cycles."""

from __future__ import annotations

from dataclasses import replace
from ipaddress import IPv4Network

from deployments.spec.ensemble import limits
from deployments.spec.ensemble.graph import Cycle, levels_of
from deployments.spec.ensemble.members.endpoint import EndpointFault, http_endpoint, own_names
from deployments.spec.ensemble.members.fields import Fields
from deployments.spec.ensemble.model import COMPLETED, Ensemble, NodeSpec, PortSpec
from deployments.spec.ensemble.problems import Mark, Report, join
from deployments.spec.ensemble.standby import data_warning, standby_name
from deployments.spec.ensemble.text.tree import Mapping, Sequence, Tree
from deployments.spec.ensemble.workload.machine import RAM_MIN_BYTES, first_disk_bytes
from deployments.spec.ensemble.workload.networks import IN_NETWORKS, Network
from deployments.spec.ensemble.workload.options import HOST
from node.machine.rules.binding import PortListeners


class Places:
    """Finds the place in the text to which a path of keys and indices leads."""

    def __init__(self, root: Tree) -> None:
        self.root = root

    def mark(self, *keys: str | int) -> Mark:
        """Return the place of the last of `keys` that exists."""
        node, mark = self.root, self.root.mark
        for key in keys:
            if isinstance(node, Mapping) and isinstance(key, str) and key in node.items:
                mark = node.mark_of(key)
                node = node.items[key]
            elif isinstance(node, Sequence) and isinstance(key, int) and key < len(node.items):
                node = node.items[key]
                mark = node.mark
            else:
                break
        return mark


def check(ensemble: Ensemble, top: Fields) -> None:
    """Report every breach of a rule that concerns more than one member."""
    report, places = top.report, Places(Mapping(top.items, top.mark, top.node.marks))
    _distinct(ensemble, report, places)
    node_of = _node_of_each(ensemble, report, places)
    for name, node in ensemble.nodes.items():
        _ports(ensemble, name, node, report, places)
        if node.redundancy:
            _standbys(ensemble, name, node, report, places)
    _dependencies(ensemble, node_of, report, places)
    _networks(ensemble, report, places)
    _separate_networks(ensemble, report, places)
    _restarts(ensemble, report, places)
    _machines(ensemble, report, places)


def _distinct(ensemble: Ensemble, report: Report, places: Places) -> None:
    names: dict[str, str] = {}
    dns_names: dict[str, str] = {}
    for name, spec in ensemble.allocations.items():
        path = join("allocations", name)
        twin = names.setdefault(name.lower(), name)
        if twin != name:
            report.error(
                path,
                places.mark("allocations", name),
                f"the names {twin} and {name} differ in case only",
                "give each allocation a name of its own",
            )
        twin = dns_names.setdefault(spec.dns_name.lower(), name)
        if twin != name and spec.dns_name:
            report.error(
                join(path, "dns_name"),
                places.mark("allocations", name, "dns_name"),
                f"duplicate dns_name {spec.dns_name}: {twin} has it too",
                "give each allocation a dns_name of its own",
            )


def _node_of_each(ensemble: Ensemble, report: Report, places: Places) -> dict[str, str]:
    """Return the node of each allocation."""
    node_of: dict[str, str] = {}
    for node_name, node in ensemble.nodes.items():
        for index, name in enumerate(node.allocations):
            path = join(join(join("nodes", node_name), "allocations"), index)
            mark = places.mark("nodes", node_name, "allocations", index)
            if name not in ensemble.allocations:
                report.error(
                    path, mark, f"no allocation {name[:60]!r}", report.suggest(name, ensemble.allocations)
                )
            elif name in node_of:
                report.error(
                    path,
                    mark,
                    f"allocation {name} is on node {node_of[name]} already",
                    "an allocation sits on one node; define a second one (anchors avoid writing it twice)",
                )
            else:
                node_of[name] = node_name
    for name in ensemble.allocations:
        if ensemble.nodes and name not in node_of:
            report.warn(
                join("allocations", name),
                places.mark("allocations", name),
                f"allocation {name} is on no node and will not run",
                f"list it on a node: `allocations: [{name}]`",
            )
    return node_of


def _ports(ensemble: Ensemble, name: str, node: NodeSpec, report: Report, places: Places) -> None:
    listeners, here = PortListeners(), set(node.allocations)
    for index, port in enumerate(node.ports):
        path = join(join(join("nodes", name), "ports"), index)
        mark = places.mark("nodes", name, "ports", index)
        spec = ensemble.allocations.get(port.allocation)
        if port.allocation and spec is None:
            hint = report.suggest(port.allocation, node.allocations)
            report.error(join(path, "allocation"), mark, f"no allocation {port.allocation[:60]!r}", hint)
        elif port.allocation and port.allocation not in here:
            report.error(
                join(path, "allocation"),
                mark,
                f"allocation {port.allocation} is not on node {name}",
                "list the port on the allocation's own node",
            )
        elif spec is not None and spec.executor == "process":
            report.error(
                path,
                mark,
                f"allocation {port.allocation} runs as a process, which has no network of its own",
                "use the executor docker for what listens on a port",
            )
        elif spec is not None and not spec.in_ensemble_network:
            report.error(
                path,
                mark,
                f"allocation {port.allocation} has no network of its own, and so no port",
                f"write `allocation: {spec.network_of}`" if spec.network_of else "leave the port out",
            )
        elif spec is not None and spec.workload.attachments[0].network.internal:
            said = f"all networks of allocation {port.allocation} are internal, so no public port reaches it"
            report.error(path, mark, said, "add a network that is not internal, or leave the port out")
        first = listeners.add(port.public, port.protocol, port.address, index)
        if first != index and not _one_balancer(ensemble, port, node.ports[first]):
            report.error(
                join(path, "public"),
                mark,
                f"public port {port.public}/{port.protocol} is listed twice on node {name}",
                f"ports[{first}] has it already",
            )


def _one_balancer(ensemble: Ensemble, port: PortSpec, other: PortSpec) -> bool:
    """Say whether two copies of a service name the same port of their load balancer."""
    specs = [ensemble.allocations.get(one.allocation) for one in (port, other)]
    services = {spec.service if spec and spec.balanced else None for spec in specs}
    same = port != other and port == replace(other, allocation=port.allocation)
    return same and len(services) == 1 and None not in services


def _standbys(ensemble: Ensemble, name: str, node: NodeSpec, report: Report, places: Places) -> None:
    if warning := data_warning(ensemble, node):
        report.warn(warning.path, places.mark("nodes", name, "redundancy"), warning.message, warning.hint)
    for number in range(1, node.redundancy + 1):
        standby = standby_name(name, number)
        if standby in ensemble.nodes:
            report.error(
                join("nodes", standby),
                places.mark("nodes", standby),
                f"{standby} is the name of a standby of node {name}",
                "rename the node",
            )


def _networks(ensemble: Ensemble, report: Report, places: Places) -> None:
    for name, spec in ensemble.allocations.items():
        check = spec.healthcheck
        if check is not None and check.type in ("http", "tcp") and not spec.in_ensemble_network:
            report.error(
                join(join(join("allocations", name), "healthcheck"), "type"),
                places.mark("allocations", name, "healthcheck", "type"),
                f"{name} has no address of its own that a check could reach",
                "use type command, which runs inside",
            )
        if ensemble.egress and spec.workload.network_mode == HOST:
            report.error(
                join(join(join("allocations", name), "execution"), "network_mode"),
                places.mark("allocations", name, "execution", "network_mode"),
                f"{name} is in the machine's own network, where `egress: {ensemble.egress}` cannot hold",
                "leave one of them out",
            )
        other = ensemble.allocations.get(spec.network_of)
        if other is not None and (other.executor != "docker" or other.network_of):
            what = f"has the network of {other.network_of}" if other.network_of else "is no container"
            report.error(
                join(join(join("allocations", name), "execution"), "network_mode"),
                places.mark("allocations", name, "execution", "network_mode"),
                f"{other.name} has no network to share: it {what}",
                f"write `network_mode: service:{other.network_of or 'NAME'}`",
            )


def _separate_networks(ensemble: Ensemble, report: Report, places: Places) -> None:
    """Report allocations that disagree about a network, and subnets or fixed addresses that are there twice."""
    first: dict[str, tuple[Network, str]] = {}
    holders: dict[str, str] = {}
    for name, spec in ensemble.allocations.items():

        def error(message: str, hint: str, name: str = name) -> None:
            path = join(join(join("allocations", name), "execution"), IN_NETWORKS)
            report.error(path, places.mark("allocations", name, "execution", IN_NETWORKS), message, hint)

        if spec.executor not in ("docker", "vm") or spec.workload.network_mode:
            continue
        for place in spec.workload.attachments:
            network = place.network
            if network.name not in first and len(first) == limits.NETWORKS.most:
                error(limits.NETWORKS.exceeded, "join some of them, or split the ensemble")
                return
            known, by = first.setdefault(network.name, (network, name))
            if known != network:
                error(
                    f"{by} has other settings for the network {network.name}", "give all its members the same"
                )
            elif by == name and (other := _overlapped(network, [one for one, _ in first.values()])):
                error(f"the subnets of {network.name} and {other.name} overlap", "give each network its own")
            elif place.address and spec.replicas > 1:
                error(
                    f"only one copy of {name} can have the address {place.address}", "leave the address out"
                )
            elif place.address and (holder := holders.setdefault(place.address, name)) != name:
                error(f"{holder} has the address {place.address}, too", "give each its own")


def _overlapped(network: Network, others: list[Network]) -> Network | None:
    chosen = (one for one in others if network.subnet and one.subnet and one != network)
    return next(
        (one for one in chosen if IPv4Network(one.subnet).overlaps(IPv4Network(network.subnet))), None
    )


def _machines(ensemble: Ensemble, report: Report, places: Places) -> None:
    """Report what a virtual machine cannot have, and an http check of a port that nobody reaches."""
    published = {(port.allocation, port.private) for node in ensemble.nodes.values() for port in node.ports}
    for name, spec in ensemble.allocations.items():
        if spec.executor != "vm":
            continue

        def error(member: str, message: str, hint: str, name: str = name) -> None:
            path = join("allocations", name)
            report.error(join(path, member), places.mark("allocations", name, member), message, hint)

        if 0 < spec.resources.ram_bytes < RAM_MIN_BYTES:
            error("resources", "a virtual machine needs more memory", f"at least {RAM_MIN_BYTES >> 20}MiB")
        workload, disk_bytes = spec.workload, spec.resources.disk_bytes
        if (
            workload.disks
            and disk_bytes
            and first_disk_bytes(disk_bytes, workload.disks) < bool(workload.image)
        ):
            error(
                "resources",
                "its disks are larger than its `disk.size`",
                "this has to hold all disks together",
            )
        if spec.resources.gpus:
            error("resources", "a virtual machine gets no GPU", "leave `gpus` out, or use executor docker")
        if spec.provision:
            error("provision", "no script runs in a virtual machine before it starts", "write `user_data`")
        if spec.healthcheck is None or spec.healthcheck.type != "http":
            continue
        try:
            asked = spec.healthcheck.endpoint, spec.healthcheck.port
            port = http_endpoint(*asked, own_names(name, spec.dns_name)).port
        except EndpointFault:
            continue  # reported already
        if (name, port) not in published and port not in (workload.expose):
            error("healthcheck", f"port {port} of {name} is closed", f"write `expose: [{port}]`")


def _restarts(ensemble: Ensemble, report: Report, places: Places) -> None:
    for name, spec in ensemble.allocations.items():
        asked = spec.failure_recovery != "stay_down" or ensemble.supervisor is not None
        if spec.restart is not None and not asked:
            report.warn(
                join(join("allocations", name), "restart"),
                places.mark("allocations", name, "restart"),
                f"says how often {name} may be restarted, but its failure_recovery is stay_down",
                "write `failure_recovery: one_for_one`",
            )


def _dependencies(ensemble: Ensemble, node_of: dict[str, str], report: Report, places: Places) -> None:
    sound = True
    for name, spec in ensemble.allocations.items():
        for index, other in enumerate(spec.depends_on):
            member = "wait_for" if other in spec.wait_for else "depends_on"
            item: str | int = other if other in spec.wait_for else index
            path = join(join(join("allocations", name), member), item)
            mark = places.mark("allocations", name, member, item)
            far = name in node_of and other in node_of and node_of[name] != node_of[other]
            if other == name:
                sound = False
                report.error(path, mark, f"allocation {name} depends on itself", "remove the line")
            elif other not in ensemble.allocations:
                report.error(
                    path, mark, f"no allocation {other[:60]!r}", report.suggest(other, ensemble.allocations)
                )
            elif far and (other not in spec.wait_for or other == spec.network_of):
                across = "" if other == spec.network_of else f", or write `wait_for: {{{other}: healthy}}`"
                report.error(
                    path,
                    mark,
                    f"{name} is on node {node_of[name]}, but {other}, which it depends on, on {node_of[other]}",
                    f"put both on the same node{across}",
                )
            elif spec.wait_for.get(other) == COMPLETED != ensemble.allocations[other].ready_when:
                hint = f"give {other} `type: task` and `ready_when: completed`"
                report.error(
                    path, mark, f"{name} waits for the end of {other}, which does not expect that", hint
                )
    if not sound:
        return
    try:
        levels_of({name: spec.depends_on for name, spec in ensemble.allocations.items()})
    except Cycle as cycle:
        first = cycle.names[0]
        trail = " -> ".join(cycle.names if len(cycle.names) <= 12 else [*cycle.names[:12], "..."])
        report.error(
            join(join("allocations", first), "depends_on"),
            places.mark("allocations", first, "depends_on"),
            f"cyclic dependencies detected in allocations: {trail}",
            "remove one of these dependencies",
        )
