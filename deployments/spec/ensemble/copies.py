"""Turn an allocation with `replicas` into its copies: `web` becomes `web-1` and `web-2`.

Everything after the parser sees only copies. Whatever named the service names them: `depends_on`, supervisors, nodes
and ports. A copy may also have the name of its service, so that a service which grows keeps its instance.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from itertools import count, islice
from typing import Final

from deployments.spec.ensemble.groups import ranked
from deployments.spec.ensemble.model import (
    START_FIRST,
    AllocationSpec,
    AllocationType,
    Ensemble,
    NodeSpec,
    PortSpec,
    SupervisorSpec,
)
from deployments.spec.ensemble.names import numbered, unnumbered
from deployments.spec.ensemble.problems import Problem, join
from deployments.spec.ensemble.workload.options import SHARED_NETWORK

SHARE_OR_SPREAD: Final = (
    "if they get along with that, write `shared: true` for the volume; or spread them over machines"
)
_NUMBER: Final = re.compile(r"-([0-9]+)$")

# The allocations that take the place of each allocation. One that is not listed stays.
Names = Mapping[str, Sequence[str]]


def expanded(written: Ensemble) -> Ensemble:
    """Return the ensemble with copies in the place of each allocation that has `replicas`."""
    specs = written.allocations
    if not any(spec.spread or has_copies(spec) for spec in specs.values()):
        return written
    taken = {name.lower() for spec in specs.values() for name in (spec.name, spec.dns_name)}
    copies = {
        name: list(islice(_free_copies(spec, taken), spec.replicas))
        if has_copies(spec)
        else [replace(spec, spread=False)]
        for name, spec in specs.items()
    }
    copies |= {name: ranked(copies[name]) for name, spec in specs.items() if spec.group and has_copies(spec)}
    ensemble = _with(written, copies)
    return _spread(ensemble, [copy.name for name in specs if specs[name].spread for copy in copies[name][1:]])


def with_copies(ensemble: Ensemble, counts: Mapping[str, int] | None = None) -> Ensemble:
    """Return the ensemble in which services with `autoscale` have fixed numbers of copies: these, or the fewest."""
    if not (autoscaled := ensemble.autoscaled):
        return ensemble
    services, copies = services_of(ensemble), dict[str, list[AllocationSpec]]()
    for service, autoscale in autoscaled.items():
        wanted = autoscale.bounded((counts or {}).get(service, 0))
        for index, spec in enumerate(in_order(services[service])):
            copies[spec.name] = [replace(spec, autoscale=None)] if index < wanted else []
    return _with(ensemble, copies)


def in_order(copies: Iterable[AllocationSpec]) -> list[AllocationSpec]:
    """Return the copies of a service by their numbers. A stored document need not keep their order."""
    return sorted(copies, key=lambda spec: (len(spec.name), spec.name))


def has_copies(spec: AllocationSpec) -> bool:
    """Say whether an allocation as it was written becomes numbered copies. A group does so even with one."""
    return spec.replicas != 1 or (spec.group and not spec.copy_of)


def names_adopted(ensemble: Ensemble, running: Ensemble) -> Ensemble:
    """Return the ensemble in which the first copy of each service has the name of the one that runs.

    That instance then stays when a service goes from one copy to several, or back.
    """
    before, adopted = services_of(running), {}
    for service, (first, *_) in services_of(ensemble).items():
        had = before.get(service, [])
        if first.group:
            continue  # its copies know each other's names, and are all replaced
        if not had or not all(one.name == service or _NUMBER.search(one.name) for one in (first, had[0])):
            continue
        if first.name == had[0].name:
            # It keeps its load balancer, which may hold a public port.
            adopted[first.name] = [replace(first, copy_of=first.copy_of or had[0].copy_of)]
        elif had[0].name not in ensemble.allocations and first.name not in running.allocations:
            adopted[first.name] = [copy_named(first, had[0].name)]
    return _with(ensemble, adopted)


def services_of(ensemble: Ensemble) -> dict[str, list[AllocationSpec]]:
    """Return the allocations of each service."""
    found: dict[str, list[AllocationSpec]] = {}
    for spec in ensemble.allocations.values():
        found.setdefault(spec.service, []).append(spec)
    return found


def nodes_apart(ensemble: Ensemble) -> list[list[str]]:
    """Return the ensemble nodes of each service whose copies are on several, and all nodes if they are spread."""
    found: dict[str, dict[str, None]] = {}
    for node in ensemble.nodes.values():
        for name in node.allocations:
            found.setdefault(ensemble.allocations[name].service, {})[node.name] = None
    sets = [*found.values(), ensemble.nodes if ensemble.spread_evenly else {}]
    return [list(nodes) for nodes in sets if len(nodes) > 1]


def writer_warnings(ensemble: Ensemble) -> list[Problem]:
    """Return a warning for each service and volume with several writers on one machine, unless the file allows them."""
    writers = Counter(
        (node.name, spec.service, volume)
        for node in ensemble.nodes.values()
        for spec in (ensemble.allocations[name] for name in node.allocations)
        for volume in _written_alone(spec)
    )
    return [
        Problem(
            join(join("allocations", service), "replicas"),
            0,
            0,
            f"the copies of {service} write to the volume {volume} together, which destroys a database",
            SHARE_OR_SPREAD,
        )
        for service, volume in sorted({key[1:] for key, copies in writers.items() if copies > 1})
    ]


def _written_alone(spec: AllocationSpec) -> set[str]:
    """Return the volumes that a service expects to have for itself. Tasks and groups are made to work together."""
    if (
        spec.type != AllocationType.SERVICE
        or spec.group
        or (spec.update and spec.update.order == START_FIRST)
    ):
        return set()
    return {one.src or one.name for one in spec.volumes if not (one.read_only or one.shared)}


def copy_named(spec: AllocationSpec, name: str) -> AllocationSpec:
    """Return the copy `name` of a service, given the service or any other of its copies."""
    service, aliases = spec.service, spec.workload.network_aliases
    dns_name = spec.dns_name
    if spec.name != service:
        dns_name = service if dns_name == spec.name else unnumbered(dns_name)
        aliases = aliases[1:] if aliases[:1] == (dns_name,) else aliases
    if name != service and (number := _NUMBER.search(name)):
        aliases = (dns_name, *aliases) if spec.executor == "docker" and spec.in_ensemble_network else aliases
        dns_name = name if dns_name == service else numbered(dns_name, int(number[1]))
    workload = replace(spec.workload, network_aliases=aliases)
    return replace(
        spec, name=name, dns_name=dns_name, workload=workload, copy_of=service, replicas=1, spread=False
    )


def ports_apart(ports: Iterable[PortSpec], specs: Mapping[str, AllocationSpec]) -> tuple[PortSpec, ...]:
    """Return the ports of a node. Without a load balancer, the first copy gets a fixed port, the others any."""
    seen, found = set(), []
    for port in ports:
        key = replace(port, allocation="")
        found.append(port if key not in seen or specs[port.allocation].balanced else replace(port, public=0))
        seen.add(key)
    return tuple(found)


def _free_copies(spec: AllocationSpec, taken: set[str]) -> Iterator[AllocationSpec]:
    """Yield copies without end. A number whose name another allocation has is left out."""
    for number in count(1):
        copy = copy_named(spec, numbered(spec.name, number))
        if taken.isdisjoint(names := {copy.name.lower(), copy.dns_name.lower()}):
            taken |= names
            yield copy


def _with(ensemble: Ensemble, copies: Mapping[str, Sequence[AllocationSpec]]) -> Ensemble:
    """Return the ensemble with these copies in the place of their allocations, also where others name those."""
    names = {name: [copy.name for copy in listed] for name, listed in copies.items()}
    specs = {
        copy.name: _following(copy, names)
        for name, spec in ensemble.allocations.items()
        for copy in copies.get(name, [spec])
    }
    nodes = {}
    for node in ensemble.nodes.values():
        ports = (
            replace(port, allocation=name) for port in node.ports for name in _all([port.allocation], names)
        )
        if here := _all(node.allocations, names):
            nodes[node.name] = replace(node, allocations=here, ports=tuple(ports))
    return replace(
        ensemble,
        allocations=specs,
        nodes={name: replace(node, ports=ports_apart(node.ports, specs)) for name, node in nodes.items()},
        edges=tuple(edge for edge in ensemble.edges if {edge.source, edge.target} <= nodes.keys()),
        supervisor=ensemble.supervisor and _supervising(ensemble.supervisor, names),
    )


def _all(listed: Iterable[str], names: Names) -> tuple[str, ...]:
    return tuple(copy for name in listed for copy in names.get(name, [name]))


def _following(spec: AllocationSpec, names: Names) -> AllocationSpec:
    """Return an allocation that waits for all copies of others. It shares the network of the first, as in Compose."""
    workload = spec.workload
    if owners := names.get(spec.network_of):
        workload = replace(workload, network_mode=f"{SHARED_NETWORK}{owners[0]}")
    return replace(spec.with_dependencies(names), workload=workload)


def _supervising(group: SupervisorSpec, names: Names) -> SupervisorSpec:
    children = tuple(_supervising(child, names) for child in group.children)
    return SupervisorSpec(group.strategy, _all(group.allocations, names), children)


def _spread(ensemble: Ensemble, leaving: Sequence[str]) -> Ensemble:
    """Return the ensemble in which each of these copies has a node of its own, with the same constraints."""
    gone, nodes, edges = set(leaving), dict(ensemble.nodes), list(ensemble.edges)
    for node in ensemble.nodes.values():
        for name in filter(gone.__contains__, node.allocations):
            free = (numbered(name, number) if number else name for number in count())
            own = next(one for one in free if one not in nodes)
            nodes[own] = replace(_holding(node, [name]), name=own, peer="")
            edges += (replace(edge, source=own) for edge in ensemble.edges if edge.source == node.name)
            edges += (replace(edge, target=own) for edge in ensemble.edges if edge.target == node.name)
        nodes[node.name] = _holding(node, [name for name in node.allocations if name not in gone])
    # Only a condition reaches another node. Any copy of a service can answer, but a group counts as a whole.
    specs = {}
    for name, spec in ensemble.allocations.items():
        awaited = {other for other in spec.wait_for if ensemble.allocations[other].group}
        specs[name] = spec.with_dependencies(dict.fromkeys(gone.intersection(spec.depends_on) - awaited, ()))
    return replace(ensemble, allocations=specs, nodes=nodes, edges=tuple(edges))


def _holding(node: NodeSpec, names: Sequence[str]) -> NodeSpec:
    ports = tuple(port for name in names for port in node.ports_by_allocation.get(name, ()))
    same = len(names) == len(node.allocations)
    return node if same else replace(node, allocations=tuple(names), ports=ports)
