"""Turn an allocation with `replicas` into its copies, which know their ranks and each other if they are a group.

Everything after the parser sees only copies. Whatever named the service names them: `depends_on`, supervisors, nodes
and ports. A copy may also have the name of its service, so that a service which grows keeps its instance.
"""

import re
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from itertools import count, islice
from typing import Final

from capabilities.rules.variables import drop_variables
from deployments.ensemble.model import (
    START_FIRST,
    AllocationSpec,
    AllocationType,
    Ensemble,
    NodeSpec,
    PortSpec,
    SupervisorSpec,
)
from deployments.ensemble.names import format_replica_name, strip_replica_number
from deployments.ensemble.problems import Problem, join_field_path
from deployments.ensemble.workload.options import SHARED_NETWORK

SHARE_OR_SPREAD: Final = (
    "if that is safe, write `shared: true` for the volume, in a compose file under its `x-dms`; "
    "or spread the replicas over machines"
)
_NUMBER: Final = re.compile(r"-([0-9]+)$")

# The allocations that take the place of each allocation. One that is not listed stays.
ReplacementNames = Mapping[str, Sequence[str]]

RANK, SIZE, FIRST, HOSTS = "DMS_RANK", "DMS_GROUP_SIZE", "DMS_GROUP_FIRST", "DMS_GROUP_HOSTS"
VARIABLES: Final = frozenset({RANK, SIZE, FIRST, HOSTS})


def expand_replicas(written: Ensemble) -> Ensemble:
    """Return the ensemble with copies in the place of each allocation that has `replicas`."""
    specs = written.allocations
    if not any(spec.spread or has_numbered_replicas(spec) for spec in specs.values()):
        return written
    taken = {name.lower() for spec in specs.values() for name in (spec.name, spec.dns_name)}
    replicas = {
        name: list(islice(_generate_replicas(spec, taken), spec.replicas))
        if has_numbered_replicas(spec)
        else [replace(spec, spread=False)]
        for name, spec in specs.items()
    }
    replicas |= {
        name: assign_group_ranks(replicas[name])
        for name, spec in specs.items()
        if spec.group and has_numbered_replicas(spec)
    }
    ensemble = _substitute_replicas(written, replicas)
    return _move_replicas_to_own_nodes(
        ensemble, [replica.name for name in specs if specs[name].spread for replica in replicas[name][1:]]
    )


def apply_replica_counts(ensemble: Ensemble, counts: Mapping[str, int] | None = None) -> Ensemble:
    """Return the ensemble in which services with `autoscale` have fixed numbers of copies: these, or the fewest."""
    if not (autoscaled := ensemble.autoscaled):
        return ensemble
    services, replicas = group_by_service(ensemble), dict[str, list[AllocationSpec]]()
    for service, autoscale in autoscaled.items():
        wanted = autoscale.clamp_replicas((counts or {}).get(service, 0))
        for index, spec in enumerate(sort_replicas(services[service])):
            replicas[spec.name] = [replace(spec, autoscale=None)] if index < wanted else []
    return _substitute_replicas(ensemble, replicas)


def sort_replicas(replicas: Iterable[AllocationSpec]) -> list[AllocationSpec]:
    """Return the copies of a service by their numbers. A stored document need not keep their order."""
    return sorted(replicas, key=lambda spec: (len(spec.name), spec.name))


def has_numbered_replicas(spec: AllocationSpec) -> bool:
    """Say whether an allocation as it was written becomes numbered copies. A group does so even with one."""
    return spec.replicas != 1 or (spec.group and not spec.copy_of)


def adopt_running_names(ensemble: Ensemble, running: Ensemble) -> Ensemble:
    """Return the ensemble in which the first copy of each service has the name of the one that runs.

    That instance then stays when a service goes from one copy to several, or back.
    """
    before, adopted = group_by_service(running), {}
    for service, (first, *_) in group_by_service(ensemble).items():
        running_replicas = before.get(service, [])
        if first.group:
            continue  # its copies know each other's names, and are all replaced
        if not running_replicas or not all(
            replica.name == service or _NUMBER.search(replica.name)
            for replica in (first, running_replicas[0])
        ):
            continue
        if first.name == running_replicas[0].name:
            # It keeps its load balancer, which may hold a public port.
            adopted[first.name] = [replace(first, copy_of=first.copy_of or running_replicas[0].copy_of)]
        elif running_replicas[0].name not in ensemble.allocations and first.name not in running.allocations:
            adopted[first.name] = [build_replica_spec(first, running_replicas[0].name)]
    return _substitute_replicas(ensemble, adopted)


def group_by_service(ensemble: Ensemble) -> dict[str, list[AllocationSpec]]:
    """Return the allocations of each service."""
    by_service: dict[str, list[AllocationSpec]] = {}
    for spec in ensemble.allocations.values():
        by_service.setdefault(spec.service, []).append(spec)
    return by_service


def list_spread_node_groups(ensemble: Ensemble) -> list[list[str]]:
    """Return the ensemble nodes of each service whose copies are on several, and all nodes if they are spread."""
    nodes_by_service: dict[str, dict[str, None]] = {}
    for node in ensemble.nodes.values():
        for name in node.allocations:
            nodes_by_service.setdefault(ensemble.allocations[name].service, {})[node.name] = None
    sets = [*nodes_by_service.values(), ensemble.nodes if ensemble.spread_evenly else {}]
    return [list(nodes) for nodes in sets if len(nodes) > 1]


def list_shared_writer_warnings(ensemble: Ensemble) -> list[Problem]:
    """Return a warning for each service and volume with several writers on one machine, unless the file allows them."""
    writers = Counter(
        (node.name, spec.service, volume)
        for node in ensemble.nodes.values()
        for spec in (ensemble.allocations[name] for name in node.allocations)
        for volume in _list_exclusive_volumes(spec)
    )
    return [
        Problem(
            join_field_path(join_field_path("allocations", service), "replicas"),
            0,
            0,
            f"the replicas of {service} write to the volume {volume} together, which destroys a database",
            SHARE_OR_SPREAD,
        )
        for service, volume in sorted({key[1:] for key, writer_count in writers.items() if writer_count > 1})
    ]


def _list_exclusive_volumes(spec: AllocationSpec) -> set[str]:
    """Return the volumes that a service expects to have for itself. Tasks and groups are made to work together."""
    if (
        spec.type != AllocationType.SERVICE
        or spec.group
        or (spec.update and spec.update.order == START_FIRST)
    ):
        return set()
    return {volume.src or volume.name for volume in spec.volumes if not (volume.read_only or volume.shared)}


def build_replica_spec(spec: AllocationSpec, name: str) -> AllocationSpec:
    """Return the copy `name` of a service, given the service or any other of its copies."""
    service, aliases = spec.service, spec.workload.network_aliases
    dns_name = spec.dns_name
    if spec.name != service:
        dns_name = service if dns_name == spec.name else strip_replica_number(dns_name)
        aliases = aliases[1:] if aliases[:1] == (dns_name,) else aliases
    if name != service and (number := _NUMBER.search(name)):
        aliases = (
            (dns_name, *aliases) if spec.abilities.hands_over_names and spec.in_ensemble_network else aliases
        )
        dns_name = name if dns_name == service else format_replica_name(dns_name, int(number[1]))
    workload = replace(spec.workload, network_aliases=aliases)
    return replace(
        spec, name=name, dns_name=dns_name, workload=workload, copy_of=service, replicas=1, spread=False
    )


def deduplicate_public_ports(
    ports: Iterable[PortSpec], specs: Mapping[str, AllocationSpec]
) -> tuple[PortSpec, ...]:
    """Return the ports of a node. Without a load balancer, the first copy gets a fixed port, the others any."""
    seen, deduplicated = set(), []
    for port in ports:
        key = replace(port, allocation="")
        deduplicated.append(
            port if key not in seen or specs[port.allocation].is_load_balanced else replace(port, public=0)
        )
        seen.add(key)
    return tuple(deduplicated)


def _generate_replicas(spec: AllocationSpec, taken: set[str]) -> Iterator[AllocationSpec]:
    """Yield copies without end. A number whose name another allocation has is left out."""
    for number in count(1):
        replica = build_replica_spec(spec, format_replica_name(spec.name, number))
        if taken.isdisjoint(names := {replica.name.lower(), replica.dns_name.lower()}):
            taken |= names
            yield replica


def _substitute_replicas(ensemble: Ensemble, replicas: Mapping[str, Sequence[AllocationSpec]]) -> Ensemble:
    """Return the ensemble with these copies in the place of their allocations, also where others name those."""
    names = {name: [replica.name for replica in replacements] for name, replacements in replicas.items()}
    specs = {
        replica.name: _remap_dependencies(replica, names)
        for name, spec in ensemble.allocations.items()
        for replica in replicas.get(name, [spec])
    }
    nodes = {}
    for node in ensemble.nodes.values():
        ports = (
            replace(port, allocation=name)
            for port in node.ports
            for name in _expand_names([port.allocation], names)
        )
        if node_allocations := _expand_names(node.allocations, names):
            nodes[node.name] = replace(node, allocations=node_allocations, ports=tuple(ports))
    return replace(
        ensemble,
        allocations=specs,
        nodes={
            name: replace(node, ports=deduplicate_public_ports(node.ports, specs))
            for name, node in nodes.items()
        },
        edges=tuple(edge for edge in ensemble.edges if {edge.source, edge.target} <= nodes.keys()),
        supervisor=ensemble.supervisor and _remap_supervisor(ensemble.supervisor, names),
    )


def _expand_names(originals: Iterable[str], names: ReplacementNames) -> tuple[str, ...]:
    return tuple(replica for name in originals for replica in names.get(name, [name]))


def _remap_dependencies(spec: AllocationSpec, names: ReplacementNames) -> AllocationSpec:
    """Return an allocation that waits for all copies of others. It shares the network of the first, as in Compose."""
    workload = spec.workload
    if owners := names.get(spec.network_owner):
        workload = replace(workload, network_mode=f"{SHARED_NETWORK}{owners[0]}")
    return replace(spec.with_dependencies(names), workload=workload)


def _remap_supervisor(group: SupervisorSpec, names: ReplacementNames) -> SupervisorSpec:
    children = tuple(_remap_supervisor(child, names) for child in group.children)
    return SupervisorSpec(group.strategy, _expand_names(group.allocations, names), children)


def _move_replicas_to_own_nodes(ensemble: Ensemble, leaving: Sequence[str]) -> Ensemble:
    """Return the ensemble in which each of these copies has a node of its own, with the same constraints."""
    moved, nodes, edges = set(leaving), dict(ensemble.nodes), list(ensemble.edges)
    for node in ensemble.nodes.values():
        for name in filter(moved.__contains__, node.allocations):
            free = (format_replica_name(name, number) if number else name for number in count())
            new_node_name = next(candidate for candidate in free if candidate not in nodes)
            nodes[new_node_name] = replace(_restrict_node(node, [name]), name=new_node_name, peer="")
            edges += (
                replace(edge, source=new_node_name) for edge in ensemble.edges if edge.source == node.name
            )
            edges += (
                replace(edge, target=new_node_name) for edge in ensemble.edges if edge.target == node.name
            )
        nodes[node.name] = _restrict_node(node, [name for name in node.allocations if name not in moved])
    # Only a condition reaches another node. Any copy of a service can answer, but a group counts as a whole.
    specs = {}
    for name, spec in ensemble.allocations.items():
        awaited = {other for other in spec.wait_for if ensemble.allocations[other].group}
        specs[name] = spec.with_dependencies(dict.fromkeys(moved.intersection(spec.depends_on) - awaited, ()))
    return replace(ensemble, allocations=specs, nodes=nodes, edges=tuple(edges))


def _restrict_node(node: NodeSpec, names: Sequence[str]) -> NodeSpec:
    ports = tuple(port for name in names for port in node.ports_by_allocation.get(name, ()))
    same = len(names) == len(node.allocations)
    return node if same else replace(node, allocations=tuple(names), ports=ports)


def collect_replica_groups(specs: Iterable[AllocationSpec]) -> dict[str, list[AllocationSpec]]:
    """Return the copies of each group, by rank."""
    groups: dict[str, list[AllocationSpec]] = {}
    for spec in specs:
        if spec.group:
            groups.setdefault(spec.service, []).append(spec)
    return groups


def include_group_replicas(ensemble: Ensemble, names: Iterable[str]) -> set[str]:
    """Return these allocations, and all copies that are in a group with one of them."""
    included = set(names)
    for replicas in collect_replica_groups(ensemble.allocations.values()).values():
        if any(replica.name in included for replica in replicas):
            included.update(replica.name for replica in replicas)
    return included


def assign_group_ranks(replicas: Sequence[AllocationSpec]) -> list[AllocationSpec]:
    """Return all copies of a group with their variables.

    These are a part of what a copy runs, so a group of another size is replaced as a whole.
    """
    hosts = [replica.dns_name for replica in replicas]
    common = {SIZE: str(len(hosts)), FIRST: "".join(hosts[:1]), HOSTS: ",".join(hosts)}
    return [
        _set_group_variables(replica, {RANK: str(rank)} | common) for rank, replica in enumerate(replicas)
    ]


def _set_group_variables(replica: AllocationSpec, values: Mapping[str, str]) -> AllocationSpec:
    own = drop_variables(replica.workload.environment, VARIABLES)
    environment = (*own, *(f"{name}={value}" for name, value in values.items()))
    return replace(replica, workload=replace(replica.workload, environment=environment))
