"""Check the members `replicas` and `spread` of all allocations, before they become copies."""

from __future__ import annotations

from typing import Final

from deployments.ensemble import limits
from deployments.ensemble.consistency import Places
from deployments.ensemble.members.fields import Fields
from deployments.ensemble.model import AllocationSpec, Ensemble, NodeSpec
from deployments.ensemble.problems import join
from deployments.ensemble.text.tree import Mapping, values_in

APART: Final = "names do not reach other machines"
_SHOWN: Final = 5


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
            _check_spread(spec, node, top, places)
    total = sum(spec.replicas for spec in specs.values())
    if total > most:
        top.error(
            "allocations", f"{total} allocations with their copies are more than {most}", "ask for fewer"
        )
    elif specs and not total:
        top.error("allocations", "no allocation has a copy", "keep one, or stop the deployment")


def _check_spread(spec: AllocationSpec, node: NodeSpec, top: Fields, places: Places) -> None:
    """Say what the copies on other machines do not reach. What they have to wait for is an error."""
    path = join(join("allocations", spec.name), "spread")
    mark = places.mark("allocations", spec.name, "spread")
    hint = "leave `spread` out"
    if spec.depends_on:
        said = f"{spec.name} depends on {spec.depends_on[0][:63]}, and {APART}"
        top.report.error(path, mark, said, f"{hint}, or reach it by a public port and without `depends_on`")
    elif others := [name for name in node.allocations if name != spec.name]:
        shown = ", ".join(others[:_SHOWN]) + (", ..." if len(others) > _SHOWN else "")
        said = f"only the first copy of {spec.name} stays with {shown}, and {APART}"
        top.report.warn(path, mark, said, f"{hint} if they call each other by name")
    if spec.volumes:
        said = f"a volume stays on its machine: copies of {spec.name} on other machines have their own"
        top.report.warn(path, mark, said, f"{hint} if they need the same files")
