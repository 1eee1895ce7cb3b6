"""Check the rules that concern several members: names must exist, nodes must agree, and there are no cycles."""

from collections.abc import Container
from dataclasses import replace
from ipaddress import IPv4Network

from deployments.ensemble import limits
from deployments.ensemble.fields.endpoint import (
    InvalidEndpointError,
    list_own_host_names,
    parse_http_endpoint,
)
from deployments.ensemble.fields.reader import FieldReader
from deployments.ensemble.graph import DependencyCycleError, compute_graph_levels
from deployments.ensemble.model import COMPLETED, Ensemble, NodeSpec, PortSpec
from deployments.ensemble.problems import ProblemReport, SourcePosition, join_field_path
from deployments.ensemble.standby import find_standby_data_warning, format_standby_name
from deployments.ensemble.text.tree import Mapping, Sequence, Tree
from deployments.ensemble.workload.networks import IN_NETWORKS, Network
from deployments.ensemble.workload.options import HOST
from deployments.ensemble.workload.virtual_machine import RAM_MIN_BYTES, compute_boot_disk_bytes
from node.machines.rules.binding import PortListeners


class SourceLocator:
    """Finds the place in the text to which a path of keys and indices leads."""

    def __init__(self, root: Tree) -> None:
        self.root = root

    def locate(self, *keys: str | int) -> SourcePosition:
        """Return the place of the last of `keys` that exists."""
        node, mark = self.root, self.root.mark
        for key in keys:
            if isinstance(node, Mapping) and isinstance(key, str) and key in node.items:
                mark = node.locate_key(key)
                node = node.items[key]
            elif isinstance(node, Sequence) and isinstance(key, int) and key < len(node.items):
                node = node.items[key]
                mark = node.mark
            else:
                break
        return mark


def check_consistency(ensemble: Ensemble, top: FieldReader) -> None:
    """Report every breach of a rule that concerns more than one member."""
    report, locator = top.report, SourceLocator(Mapping(top.items, top.mark, top.node.marks))
    _check_unique_names(ensemble, report, locator)
    node_by_allocation = _map_allocations_to_nodes(ensemble, report, locator)
    # A version of an earlier release may have an allocation on no node.
    if ensemble.nodes and not (top.context.canonical or top.context.stored):
        _check_all_placed(ensemble, node_by_allocation, report, locator)
    for name, node in ensemble.nodes.items():
        _check_ports(ensemble, name, node, report, locator)
        if node.redundancy:
            _check_standbys(ensemble, name, node, report, locator)
    _check_dependencies(ensemble, node_by_allocation, report, locator)
    _check_network_modes(ensemble, report, locator)
    _check_named_networks(ensemble, report, locator)
    _check_restarts(ensemble, report, locator)
    _check_virtual_machines(ensemble, report, locator)


def _check_unique_names(ensemble: Ensemble, report: ProblemReport, locator: SourceLocator) -> None:
    names: dict[str, str] = {}
    dns_names: dict[str, str] = {}
    for name, spec in ensemble.allocations.items():
        path = join_field_path("allocations", name)
        twin = names.setdefault(name.lower(), name)
        if twin != name:
            report.error(
                path,
                locator.locate("allocations", name),
                f"the names {twin} and {name} differ in case only",
                "give each allocation a name of its own",
            )
        twin = dns_names.setdefault(spec.dns_name.lower(), name)
        if twin != name and spec.dns_name:
            report.error(
                join_field_path(path, "dns_name"),
                locator.locate("allocations", name, "dns_name"),
                f"duplicate dns_name {spec.dns_name}: {twin} has it too",
                "give each allocation a dns_name of its own",
            )


def _check_all_placed(
    ensemble: Ensemble, placed: Container[str], report: ProblemReport, locator: SourceLocator
) -> None:
    for name in ensemble.allocations:
        if name not in placed:
            report.error(
                join_field_path("allocations", name),
                locator.locate("allocations", name),
                f"allocation {name} is on no node, so it would never run",
                f"list it on a node: `allocations: [{name}]`; or remove it",
            )


def _map_allocations_to_nodes(
    ensemble: Ensemble, report: ProblemReport, locator: SourceLocator
) -> dict[str, str]:
    """Return the node of each allocation."""
    node_by_allocation: dict[str, str] = {}
    for node_name, node in ensemble.nodes.items():
        for index, name in enumerate(node.allocations):
            path = join_field_path(join_field_path(join_field_path("nodes", node_name), "allocations"), index)
            mark = locator.locate("nodes", node_name, "allocations", index)
            if name not in ensemble.allocations:
                report.error(
                    path, mark, f"no allocation {name[:60]!r}", report.suggest(name, ensemble.allocations)
                )
            elif name in node_by_allocation:
                report.error(
                    path,
                    mark,
                    f"allocation {name} is on node {node_by_allocation[name]} already",
                    "an allocation sits on one node; define a second one (anchors avoid writing it twice)",
                )
            else:
                node_by_allocation[name] = node_name
    return node_by_allocation


def _check_ports(
    ensemble: Ensemble, name: str, node: NodeSpec, report: ProblemReport, locator: SourceLocator
) -> None:
    listeners, node_allocations = PortListeners(), set(node.allocations)
    for index, port in enumerate(node.ports):
        path = join_field_path(join_field_path(join_field_path("nodes", name), "ports"), index)
        mark = locator.locate("nodes", name, "ports", index)
        spec = ensemble.allocations.get(port.allocation)
        if port.allocation and spec is None:
            hint = report.suggest(port.allocation, node.allocations)
            report.error(
                join_field_path(path, "allocation"), mark, f"no allocation {port.allocation[:60]!r}", hint
            )
        elif port.allocation and port.allocation not in node_allocations:
            report.error(
                join_field_path(path, "allocation"),
                mark,
                f"allocation {port.allocation} is not on node {name}",
                "list the port on the allocation's own node",
            )
        elif spec is not None and not spec.abilities.has_ports:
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
                f"write `allocation: {spec.network_owner}`" if spec.network_owner else "leave the port out",
            )
        elif spec is not None and spec.workload.attachments[0].network.internal:
            message = (
                f"all networks of allocation {port.allocation} are internal, so no public port reaches it"
            )
            report.error(path, mark, message, "add a network that is not internal, or leave the port out")
        first = listeners.add(port.public, port.protocol, port.address, index)
        if first != index and not _is_same_balancer_port(ensemble, port, node.ports[first]):
            report.error(
                join_field_path(path, "public"),
                mark,
                f"public port {port.public}/{port.protocol} is listed twice on node {name}",
                f"ports[{first}] has it already",
            )


def _is_same_balancer_port(ensemble: Ensemble, port: PortSpec, other: PortSpec) -> bool:
    """Say whether two copies of a service name the same port of their load balancer."""
    specs = [ensemble.allocations.get(port_spec.allocation) for port_spec in (port, other)]
    services = {spec.service if spec and spec.is_load_balanced else None for spec in specs}
    same = port != other and port == replace(other, allocation=port.allocation)
    return same and len(services) == 1 and None not in services


def _check_standbys(
    ensemble: Ensemble, name: str, node: NodeSpec, report: ProblemReport, locator: SourceLocator
) -> None:
    if warning := find_standby_data_warning(ensemble, node):
        report.warn(warning.path, locator.locate("nodes", name, "redundancy"), warning.message, warning.hint)
    for number in range(1, node.redundancy + 1):
        standby = format_standby_name(name, number)
        if standby in ensemble.nodes:
            report.error(
                join_field_path("nodes", standby),
                locator.locate("nodes", standby),
                f"{standby} is the name of a standby of node {name}",
                "rename the node",
            )


def _check_network_modes(ensemble: Ensemble, report: ProblemReport, locator: SourceLocator) -> None:
    for name, spec in ensemble.allocations.items():
        check = spec.healthcheck
        if check is not None and check.type in ("http", "tcp") and not spec.in_ensemble_network:
            report.error(
                join_field_path(join_field_path(join_field_path("allocations", name), "healthcheck"), "type"),
                locator.locate("allocations", name, "healthcheck", "type"),
                f"{name} has no address of its own that a check could reach",
                "use type command, which runs inside",
            )
        if ensemble.egress and spec.workload.network_mode == HOST:
            report.error(
                join_field_path(
                    join_field_path(join_field_path("allocations", name), "execution"), "network_mode"
                ),
                locator.locate("allocations", name, "execution", "network_mode"),
                f"{name} is in the machine's own network, where `egress: {ensemble.egress}` cannot hold",
                "leave one of them out",
            )
        other = ensemble.allocations.get(spec.network_owner)
        if other is not None and (not other.abilities.shares_network or other.network_owner):
            what = f"has the network of {other.network_owner}" if other.network_owner else "is no container"
            report.error(
                join_field_path(
                    join_field_path(join_field_path("allocations", name), "execution"), "network_mode"
                ),
                locator.locate("allocations", name, "execution", "network_mode"),
                f"{other.name} has no network to share: it {what}",
                f"write `network_mode: service:{other.network_owner or 'NAME'}`",
            )


def _check_named_networks(ensemble: Ensemble, report: ProblemReport, locator: SourceLocator) -> None:
    """Report allocations that disagree about a network, and subnets or fixed addresses that are there twice."""
    first: dict[str, tuple[Network, str]] = {}
    holders: dict[str, str] = {}
    for name, spec in ensemble.allocations.items():

        def error(message: str, hint: str, name: str = name) -> None:
            path = join_field_path(
                join_field_path(join_field_path("allocations", name), "execution"), IN_NETWORKS
            )
            report.error(path, locator.locate("allocations", name, "execution", IN_NETWORKS), message, hint)

        if not spec.abilities.joins_networks or spec.workload.network_mode:
            continue
        for attachment in spec.workload.attachments:
            network = attachment.network
            if network.name not in first and len(first) == limits.NETWORKS.most:
                error(limits.NETWORKS.exceeded_message, "join some of them, or split the ensemble")
                return
            declared, declared_by = first.setdefault(network.name, (network, name))
            if declared != network:
                error(
                    f"{declared_by} has other settings for the network {network.name}",
                    "give all its members the same",
                )
            elif declared_by == name and (
                other := _find_overlapping_network(
                    network, [seen_network for seen_network, _ in first.values()]
                )
            ):
                error(f"the subnets of {network.name} and {other.name} overlap", "give each network its own")
            elif attachment.address and spec.replicas > 1:
                error(
                    f"only one replica of {name} can have the address {attachment.address}",
                    "leave the address out",
                )
            elif attachment.address and (holder := holders.setdefault(attachment.address, name)) != name:
                error(f"{holder} has the address {attachment.address}, too", "give each its own")


def _find_overlapping_network(network: Network, others: list[Network]) -> Network | None:
    chosen = (other for other in others if network.subnet and other.subnet and other != network)
    return next(
        (other for other in chosen if IPv4Network(other.subnet).overlaps(IPv4Network(network.subnet))), None
    )


def _check_virtual_machines(ensemble: Ensemble, report: ProblemReport, locator: SourceLocator) -> None:
    """Report what a virtual machine cannot have, and an http check of a port that nobody reaches."""
    published = {(port.allocation, port.private) for node in ensemble.nodes.values() for port in node.ports}
    for name, spec in ensemble.allocations.items():
        if not spec.abilities.boots_guest:
            continue

        def error(field: str, message: str, hint: str, name: str = name) -> None:
            path = join_field_path("allocations", name)
            report.error(
                join_field_path(path, field), locator.locate("allocations", name, field), message, hint
            )

        if 0 < spec.resources.ram_bytes < RAM_MIN_BYTES:
            error("resources", "a virtual machine needs more memory", f"at least {RAM_MIN_BYTES >> 20}MiB")
        workload, disk_bytes = spec.workload, spec.resources.disk_bytes
        if (
            workload.disks
            and disk_bytes
            and compute_boot_disk_bytes(disk_bytes, workload.disks) < bool(workload.image)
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
            endpoint_and_port = spec.healthcheck.endpoint, spec.healthcheck.port
            port = parse_http_endpoint(*endpoint_and_port, list_own_host_names(name, spec.dns_name)).port
        except InvalidEndpointError:
            continue  # reported already
        if (name, port) not in published and port not in (workload.expose):
            error("healthcheck", f"port {port} of {name} is closed", f"write `expose: [{port}]`")


def _check_restarts(ensemble: Ensemble, report: ProblemReport, locator: SourceLocator) -> None:
    for name, spec in ensemble.allocations.items():
        has_recovery = spec.failure_recovery != "stay_down" or ensemble.supervisor is not None
        if spec.restart is not None and not has_recovery:
            report.warn(
                join_field_path(join_field_path("allocations", name), "restart"),
                locator.locate("allocations", name, "restart"),
                f"says how often {name} may be restarted, but its failure_recovery is stay_down",
                "write `failure_recovery: one_for_one`",
            )


def _check_dependencies(
    ensemble: Ensemble, node_by_allocation: dict[str, str], report: ProblemReport, locator: SourceLocator
) -> None:
    sound = True
    for name, spec in ensemble.allocations.items():
        for index, other in enumerate(spec.depends_on):
            field = "wait_for" if other in spec.wait_for else "depends_on"
            item: str | int = other if other in spec.wait_for else index
            path = join_field_path(join_field_path(join_field_path("allocations", name), field), item)
            mark = locator.locate("allocations", name, field, item)
            is_cross_node = (
                name in node_by_allocation
                and other in node_by_allocation
                and node_by_allocation[name] != node_by_allocation[other]
            )
            if other == name:
                sound = False
                report.error(path, mark, f"allocation {name} depends on itself", "remove the line")
            elif other not in ensemble.allocations:
                report.error(
                    path, mark, f"no allocation {other[:60]!r}", report.suggest(other, ensemble.allocations)
                )
            elif is_cross_node and (other not in spec.wait_for or other == spec.network_owner):
                across = "" if other == spec.network_owner else f", or write `wait_for: {{{other}: healthy}}`"
                report.error(
                    path,
                    mark,
                    f"{name} is on node {node_by_allocation[name]}, but {other}, "
                    f"which it depends on, on {node_by_allocation[other]}",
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
        compute_graph_levels({name: spec.depends_on for name, spec in ensemble.allocations.items()})
    except DependencyCycleError as cycle:
        first = cycle.names[0]
        trail = " -> ".join(cycle.names if len(cycle.names) <= 12 else [*cycle.names[:12], "..."])
        report.error(
            join_field_path(join_field_path("allocations", first), "depends_on"),
            locator.locate("allocations", first, "depends_on"),
            f"cyclic dependencies detected in allocations: {trail}",
            "remove one of these dependencies",
        )
