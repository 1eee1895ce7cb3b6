"""Check the members `replicas`, `spread` and `group` of all allocations, before they become copies."""

from __future__ import annotations

from deployments.spec.ensemble import limits
from deployments.spec.ensemble.consistency import Places
from deployments.spec.ensemble.members.fields import Fields
from deployments.spec.ensemble.model import START_FIRST, AllocationSpec, Ensemble, NodeSpec
from deployments.spec.ensemble.problems import join
from deployments.spec.ensemble.text.tree import Mapping, values_in
from deployments.spec.ensemble.workload.options import HOST


def check_replicas(ensemble: Ensemble, top: Fields, most: int) -> None:
    """Report what the copies cannot have. Raise TooMuch if they are too large. `most` limits the allocations."""
    specs, places = ensemble.allocations, Places(Mapping(top.items, top.mark, top.node.marks))
    shared = {spec.network_of for spec in specs.values() if spec.replicas}
    node_of = {name: node for node in ensemble.nodes.values() for name in node.allocations}
    copies = ports = 0
    for name, mark, tree in top.names("allocations"):
        if (spec := specs.get(name)) is None:
            continue
        path = join("allocations", name)
        waits = sum(specs[other].replicas for other in spec.depends_on if other in specs)
        top.context.spend(spec.replicas * waits - len(spec.depends_on), path, mark)
        if spec.group:
            _check_group(spec, top, places)
        if spec.replicas == 1:
            continue
        top.context.spend(spec.replicas * values_in(tree), path, mark)
        node = node_of.get(name, NodeSpec(name=""))
        copies += spec.replicas
        ports += spec.replicas * len(node.ports_by_allocation.get(name, ()))
        faults = {
            ("a copy has no copies of its own", "leave `copy_of` out"): bool(spec.copy_of),
            (f"another allocation has the network of {name}", "keep a copy"): not spec.replicas
            and name in shared,
            (limits.PROJECT_COPIES.exceeded, "split the ensemble"): copies > limits.PROJECT_COPIES.most,
            (limits.PROJECT_PORTS.exceeded, "split the ensemble"): ports > limits.PROJECT_PORTS.most,
        }
        for (text, hint), holds in faults.items():
            if holds:
                top.report.error(
                    join(path, "replicas"), places.mark("allocations", name, "replicas"), text, hint
                )
                return
        if spec.spread and spec.replicas:
            top.context.spend(spec.replicas * len(ensemble.edges), path, mark)
            _check_spread(spec, top, places)
    total = sum(spec.replicas for spec in specs.values())
    if total > most:
        top.error(
            "allocations", f"{total} allocations with their copies are more than {most}", "ask for fewer"
        )
    elif specs and not total:
        top.error("allocations", "no allocation has a copy", "keep one, or stop the deployment")


def _check_group(spec: AllocationSpec, top: Fields, places: Places) -> None:
    """Report what keeps the copies of a group from finding each other, or from starting together."""
    own_address = spec.in_ensemble_network and spec.workload.network_mode != HOST
    rolling = [one for one in (spec.update, spec.rollback) if one is not None and one.order == START_FIRST]
    faults = {
        ("only containers form a group", "use the executor docker"): spec.executor != "docker",
        ("each copy of a group needs an address of its own", "leave `network_mode` out"): not own_address,
        ("a group is replaced as a whole, after its end", "leave `order: start-first` out"): bool(rolling),
    }
    path, mark = join(join("allocations", spec.name), "group"), places.mark("allocations", spec.name, "group")
    for text, hint in (fault for fault, holds in faults.items() if holds):
        top.report.error(path, mark, text, hint)


def _check_spread(spec: AllocationSpec, top: Fields, places: Places) -> None:
    """Say what the copies on other machines do not have."""
    path = join(join("allocations", spec.name), "spread")
    mark = places.mark("allocations", spec.name, "spread")
    hint = "leave `spread` out"
    if spec.network_of:
        top.report.error(path, mark, f"{spec.name} needs the machine of {spec.network_of[:63]}", hint)
    elif plain := [other[:63] for other in spec.depends_on if other not in spec.wait_for]:
        said = f"{spec.name} depends on {plain[0]}, and `depends_on` does not reach other machines"
        top.report.error(path, mark, said, f"write `wait_for: {{{plain[0]}: healthy}}`, or {hint}")
    if spec.volumes:
        said = f"a volume stays on its machine: copies of {spec.name} on other machines have their own"
        top.report.warn(path, mark, said, f"{hint} if they need the same files")
