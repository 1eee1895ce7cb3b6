"""Lets a deployment keep the form in which release 0.2 has translated its compose file, as long as the file allows.

That release kept no containers, knew no copies, and gave services that have nothing in common nodes of their own. It
put mounted texts into the ensemble.
"""

from collections.abc import Iterator, Mapping
from dataclasses import replace

from deployments.compose.grouping import NODE
from deployments.compose.naming import extract_host_words
from deployments.ensemble.graph import has_early_start_condition
from deployments.ensemble.model import AllocationSpec, Ensemble, PortSpec
from deployments.ensemble.workload.model import Workload
from deployments.rules.versions import normalize_immutable_fields
from deployments.submission.bundle_comparer import BundleComparer


def has_legacy_form(spec: AllocationSpec) -> bool:
    """Say whether an allocation of a translated file has the earlier form."""
    return spec.workload.keep_container is None


def keep_legacy_form(ensemble: Ensemble, before: Ensemble) -> Ensemble:
    """Return the ensemble with the allocations and ports of `before` for the services that differ only in form."""
    services: dict[str, list[str]] = {}
    for name, spec in ensemble.allocations.items():
        services.setdefault(spec.service, []).append(name)
    ports, old_ports = _map_ports(ensemble), _map_ports(before)

    def is_same(name: str) -> bool:
        new, old = ensemble.allocations[name], before.allocations.get(name)
        if old is None or not has_legacy_form(old) or has_legacy_form(new) or not _has_same_content(new, old):
            return False
        # Only the first copy had the public number.
        pairs = zip(ports.get(name, ()), old_ports.get(name, ()), strict=False)
        return len(ports.get(name, ())) == len(old_ports.get(name, ())) and all(
            port == old_port or (new.copy_of and replace(port, public=0) == old_port)
            for port, old_port in pairs
        )

    kept = {name for names in services.values() if all(map(is_same, names)) for name in names}
    allocations = {
        name: replace(spec, workload=_copy_legacy_fields(spec, before.allocations[name]), copy_of="")
        if name in kept
        else spec
        for name, spec in ensemble.allocations.items()
    }
    ports |= {name: old_ports.get(name, []) for name in kept}
    nodes = {
        key: replace(node, ports=tuple(port for name in node.allocations for port in ports.get(name, ())))
        for key, node in ensemble.nodes.items()
    }
    return replace(ensemble, allocations=allocations, nodes=nodes) if kept else ensemble


def adds_only_conditions(ensemble: Ensemble, before: Ensemble) -> bool:
    """Say whether an ensemble differs from `before` only in a `wait_for` that earlier translations did not write."""
    specs = ensemble.allocations
    plain = {name: replace(spec, wait_for={}) for name, spec in specs.items()}
    sooner = any(has_early_start_condition(spec, specs) for spec in specs.values())
    return not sooner and replace(ensemble, allocations=plain) == before


def keep_legacy_files(new: AllocationSpec, old: AllocationSpec, files: BundleComparer) -> Workload | None:
    """Return the execution with the texts of `old` in place of bundles, if the service differs only in that."""
    old_files, wanted = (spec.workload.files for spec in (old, new))
    if not has_legacy_form(old) or all(file.bundle for file in old_files):
        return None
    workload = replace(new.workload, files=old_files)
    same = _has_same_content(replace(new, workload=workload), old) and files.has_same_texts(wanted, old_files)
    return workload if same else None


def _has_same_content(new: AllocationSpec, old: AllocationSpec) -> bool:
    return normalize_immutable_fields(
        replace(new, workload=_copy_legacy_fields(new, old))
    ) == normalize_immutable_fields(old)


def _copy_legacy_fields(new: AllocationSpec, old: AllocationSpec) -> Workload:
    """Return the workload of `new`, with those members of `old` that the earlier release wrote differently."""
    return replace(
        new.workload,
        keep_container=old.workload.keep_container,
        unnamed_volumes=old.workload.unnamed_volumes,
        network_aliases=(old if new.copy_of else new).workload.network_aliases,
    )


def _map_ports(ensemble: Ensemble) -> dict[str, list[PortSpec]]:
    return {
        name: ports for node in ensemble.nodes.values() for name, ports in node.ports_by_allocation.items()
    }


def keep_legacy_nodes(ensemble: Ensemble, before: Ensemble) -> Ensemble:
    """Return the ensemble with the nodes of `before`, unless services of different ones now need each other."""
    if list(ensemble.nodes) != [NODE] or set(before.nodes) <= {NODE}:
        return ensemble
    single_node, ties = ensemble.nodes[NODE], list(_iter_colocated_pairs(ensemble.allocations))
    homes = {name: node.name for node in before.nodes.values() for name in node.allocations}
    for first, second in ties:
        if first in homes or second in homes:
            homes.setdefault(second, homes.setdefault(first, homes.get(second, NODE)))
    if any(homes.get(first, NODE) != homes.get(second, NODE) for first, second in ties):
        return ensemble
    members: dict[str, list[str]] = {}
    for name in single_node.allocations:
        members.setdefault(homes.get(name, NODE), []).append(name)
    nodes = {
        key: replace(
            single_node,
            name=key,
            allocations=tuple(names),
            ports=tuple(port for port in single_node.ports if port.allocation in names),
        )
        for key, names in members.items()
    }
    return replace(ensemble, nodes=nodes)


def _iter_colocated_pairs(allocations: Mapping[str, AllocationSpec]) -> Iterator[tuple[str, str]]:
    """Yield pairs of allocations that belong on one node: one waits for the other, names it, or shares a volume."""
    by_host_name = {
        word: name for name, spec in allocations.items() for word in (spec.service, spec.dns_name)
    }
    users: dict[str, str] = {}
    for name, spec in allocations.items():
        texts = [*spec.workload.environment, *spec.workload.cmd]
        named = [by_host_name[word] for word in extract_host_words(texts) & by_host_name.keys()]
        sharing = [users.setdefault(volume.src, name) for volume in spec.volumes]
        yield from (
            (name, other) for other in (*spec.depends_on, *named, *sharing, by_host_name[spec.service])
        )
