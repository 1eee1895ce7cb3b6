"""The order in which allocations start: levels of `depends_on`."""

from collections.abc import Collection, Iterable, Mapping

from deployments.ensemble.model import COMPLETED, NONE, STARTED, AllocationSpec, Ensemble


class DependencyCycleError(ValueError):
    """Allocations depend on each other in a cycle. `names` lists one cycle and ends with its first name again."""

    def __init__(self, names: list[str]) -> None:
        super().__init__(" -> ".join(names))
        self.names = names


def compute_start_levels(ensemble: Ensemble) -> dict[str, int]:
    """Return the level of each allocation: 0 waits for nothing, n only for lower levels. Raise DependencyCycleError."""
    return compute_graph_levels({name: spec.depends_on for name, spec in ensemble.allocations.items()})


def list_allocations_in_stable_order(ensemble: Ensemble) -> list[str]:
    """Return the allocations as their ensemble nodes list them, with the nodes in the order of their names.

    The order of a mapping cannot serve, because PostgreSQL sorts the keys of stored JSON by their length.
    """
    listed = [name for node_name in sorted(ensemble.nodes) for name in ensemble.nodes[node_name].allocations]
    return list(dict.fromkeys([*listed, *sorted(ensemble.allocations)]))


def map_cross_node_dependencies(ensemble: Ensemble) -> dict[str, tuple[str, ...]]:
    """Return the dependencies on other ensemble nodes, for each allocation that has any."""
    homes = {name: node.name for node in ensemble.nodes.values() for name in node.allocations}
    dependencies = {
        name: tuple(
            other for other in ensemble.allocations[name].depends_on if homes.get(other, home) != home
        )
        for name, home in homes.items()
    }
    return {name: others for name, others in dependencies.items() if others}


def list_intermediate_tasks(ensemble: Ensemble, starting: Collection[str]) -> set[str]:
    """Return the tasks through which one of the starting allocations waits for another, such as a migration.

    They run again, as with Compose. A task that stayed completed would let its dependents start at once.
    """
    specs, depth = ensemble.allocations, compute_start_levels(ensemble)
    tasks = sorted(
        (name for name, spec in specs.items() if spec.ready_when == COMPLETED), key=depth.__getitem__
    )
    downstream = set(starting)
    for name in tasks:
        if not downstream.isdisjoint(specs[name].depends_on):
            downstream.add(name)
    on_path = {name for name in starting if name in specs}
    for name in reversed(tasks):
        if name in downstream and any(name in specs[other].depends_on for other in on_path):
            on_path.add(name)
    return on_path.difference(starting)


def has_early_start_condition(spec: AllocationSpec, specs: Mapping[str, AllocationSpec]) -> bool:
    """Say whether one of an allocation's conditions is known to hold before a plain `depends_on` would."""

    def is_earlier(other: AllocationSpec, condition: str) -> bool:
        checked = other.healthcheck is not None and other.healthcheck.type != NONE
        return (condition == STARTED and checked) or (
            condition != COMPLETED and other.ready_when == COMPLETED
        )

    return any(
        is_earlier(specs[name], condition) for name, condition in spec.wait_for.items() if name in specs
    )


def compute_graph_levels(depends_on: Mapping[str, Iterable[str]]) -> dict[str, int]:
    """Return the levels of a graph by Kahn's algorithm. Unknown names count as started. Raise DependencyCycleError."""
    waits = {
        name: {other for other in dependencies if other in depends_on}
        for name, dependencies in depends_on.items()
    }
    followers: dict[str, list[str]] = {name: [] for name in waits}
    for name, dependencies in waits.items():
        for other in dependencies:
            followers[other].append(name)
    missing = {name: len(dependencies) for name, dependencies in waits.items()}
    level_by_name = {name: 0 for name, count in missing.items() if not count}
    ready = list(level_by_name)
    for name in ready:
        for follower in followers[name]:
            missing[follower] -= 1
            if not missing[follower]:
                level_by_name[follower] = level_by_name[name] + 1
                ready.append(follower)
    if len(level_by_name) < len(waits):
        raise DependencyCycleError(
            _extract_cycle(
                {
                    name: dependencies - level_by_name.keys()
                    for name, dependencies in waits.items()
                    if name not in level_by_name
                }
            )
        )
    return {name: level_by_name[name] for name in waits}


def _extract_cycle(waits: Mapping[str, set[str]]) -> list[str]:
    """Return one cycle of a graph in which every name waits for another."""
    name = min(waits)
    trail: dict[str, int] = {}
    while name not in trail:
        trail[name] = len(trail)
        name = min(waits[name])
    names = list(trail)[trail[name] :]
    return [*names, name]
