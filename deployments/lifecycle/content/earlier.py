"""Lets a deployment keep the form in which release 0.2 has translated its compose file, as long as the file allows.

That release kept no containers, knew no copies, and gave services that have nothing in common nodes of their own. It
put mounted texts into the ensemble.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import replace

from deployments.lifecycle.content.files import Comparison
from deployments.rules.versions import content_of
from deployments.spec.ensemble.graph import starts_sooner
from deployments.spec.ensemble.model import AllocationSpec, Ensemble, PortSpec
from deployments.spec.ensemble.workload.model import Workload
from deployments.spec.translate.grouping import NODE
from deployments.spec.translate.naming import mentions


def is_earlier(spec: AllocationSpec) -> bool:
    """Say whether an allocation of a translated file has the earlier form."""
    return spec.workload.keep_container is None


def in_earlier_form(ensemble: Ensemble, before: Ensemble) -> Ensemble:
    """Return the ensemble with the allocations and ports of `before` for the services that differ only in form."""
    services: dict[str, list[str]] = {}
    for name, spec in ensemble.allocations.items():
        services.setdefault(spec.service, []).append(name)
    ports, had = _ports(ensemble), _ports(before)

    def same(name: str) -> bool:
        new, old = ensemble.allocations[name], before.allocations.get(name)
        if old is None or not is_earlier(old) or is_earlier(new) or not _alike(new, old):
            return False
        # Only the first copy had the public number.
        pairs = zip(ports.get(name, ()), had.get(name, ()), strict=False)
        return len(ports.get(name, ())) == len(had.get(name, ())) and all(
            port == was or (new.copy_of and replace(port, public=0) == was) for port, was in pairs
        )

    kept = {name for names in services.values() if all(map(same, names)) for name in names}
    allocations = {
        name: replace(spec, workload=_written_as(spec, before.allocations[name]), copy_of="")
        if name in kept
        else spec
        for name, spec in ensemble.allocations.items()
    }
    ports |= {name: had.get(name, []) for name in kept}
    nodes = {
        key: replace(node, ports=tuple(port for name in node.allocations for port in ports.get(name, ())))
        for key, node in ensemble.nodes.items()
    }
    return replace(ensemble, allocations=allocations, nodes=nodes) if kept else ensemble


def adds_only_conditions(ensemble: Ensemble, before: Ensemble) -> bool:
    """Say whether an ensemble differs from `before` only in a `wait_for` that earlier translations did not write."""
    specs = ensemble.allocations
    plain = {name: replace(spec, wait_for={}) for name, spec in specs.items()}
    sooner = any(starts_sooner(spec, specs) for spec in specs.values())
    return not sooner and replace(ensemble, allocations=plain) == before


def with_earlier_files(new: AllocationSpec, old: AllocationSpec, files: Comparison) -> Workload | None:
    """Return the execution with the texts of `old` in place of bundles, if the service differs only in that."""
    had, wanted = (spec.workload.files for spec in (old, new))
    if not is_earlier(old) or all(file.bundle for file in had):
        return None
    workload = replace(new.workload, files=had)
    same = _alike(replace(new, workload=workload), old) and files.has_texts(wanted, had)
    return workload if same else None


def _alike(new: AllocationSpec, old: AllocationSpec) -> bool:
    return content_of(replace(new, workload=_written_as(new, old))) == content_of(old)


def _written_as(new: AllocationSpec, old: AllocationSpec) -> Workload:
    """Return the workload of `new`, with those members of `old` that the earlier release wrote differently."""
    return replace(
        new.workload,
        keep_container=old.workload.keep_container,
        unnamed_volumes=old.workload.unnamed_volumes,
        network_aliases=(old if new.copy_of else new).workload.network_aliases,
    )


def _ports(ensemble: Ensemble) -> dict[str, list[PortSpec]]:
    return {
        name: ports for node in ensemble.nodes.values() for name, ports in node.ports_by_allocation.items()
    }


def on_earlier_nodes(ensemble: Ensemble, before: Ensemble) -> Ensemble:
    """Return the ensemble with the nodes of `before`, unless services of different ones now need each other."""
    if list(ensemble.nodes) != [NODE] or set(before.nodes) <= {NODE}:
        return ensemble
    whole, ties = ensemble.nodes[NODE], list(_ties(ensemble.allocations))
    homes = {name: node.name for node in before.nodes.values() for name in node.allocations}
    for one, other in ties:
        if one in homes or other in homes:
            homes.setdefault(other, homes.setdefault(one, homes.get(other, NODE)))
    if any(homes.get(one, NODE) != homes.get(other, NODE) for one, other in ties):
        return ensemble
    members: dict[str, list[str]] = {}
    for name in whole.allocations:
        members.setdefault(homes.get(name, NODE), []).append(name)
    nodes = {
        key: replace(
            whole,
            name=key,
            allocations=tuple(names),
            ports=tuple(port for port in whole.ports if port.allocation in names),
        )
        for key, names in members.items()
    }
    return replace(ensemble, nodes=nodes)


def _ties(allocations: Mapping[str, AllocationSpec]) -> Iterator[tuple[str, str]]:
    """Yield pairs of allocations that belong on one node: one waits for the other, names it, or shares a volume."""
    called = {word: name for name, spec in allocations.items() for word in (spec.service, spec.dns_name)}
    users: dict[str, str] = {}
    for name, spec in allocations.items():
        texts = [*spec.workload.environment, *spec.workload.cmd]
        named = [called[word] for word in mentions(texts) & called.keys()]
        sharing = [users.setdefault(volume.src, name) for volume in spec.volumes]
        yield from ((name, other) for other in (*spec.depends_on, *named, *sharing, called[spec.service]))
