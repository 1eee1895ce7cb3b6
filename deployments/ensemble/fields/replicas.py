"""Check the members `replicas`, `spread` and `group` of all allocations, before they become copies."""

from deployments.ensemble import limits
from deployments.ensemble.consistency import SourceLocator
from deployments.ensemble.fields.reader import FieldReader
from deployments.ensemble.model import START_FIRST, AllocationSpec, Ensemble, NodeSpec
from deployments.ensemble.problems import join_field_path
from deployments.ensemble.text.tree import Mapping, count_tree_values
from deployments.ensemble.workload.options import HOST


def check_replicas(ensemble: Ensemble, reader: FieldReader, max_allocations: int) -> None:
    """Report what the copies cannot have.

    Raise TooMuch if they are too large. `max_allocations` limits the allocations.
    """
    specs, locator = (
        ensemble.allocations,
        SourceLocator(Mapping(reader.items, reader.mark, reader.node.marks)),
    )
    shared = {spec.network_owner for spec in specs.values() if spec.replicas}
    node_of = {name: node for node in ensemble.nodes.values() for name in node.allocations}
    replicas = ports = 0
    for name, mark, tree in reader.read_map("allocations"):
        if (spec := specs.get(name)) is None:
            continue
        path = join_field_path("allocations", name)
        waits = sum(specs[other].replicas for other in spec.depends_on if other in specs)
        reader.context.spend(spec.replicas * waits - len(spec.depends_on), path, mark)
        if spec.group:
            _check_group(spec, reader, locator)
        if spec.replicas == 1:
            continue
        reader.context.spend(spec.replicas * count_tree_values(tree), path, mark)
        node = node_of.get(name, NodeSpec(name=""))
        replicas += spec.replicas
        ports += spec.replicas * len(node.ports_by_allocation.get(name, ()))
        problems = {
            ("a replica has no replicas of its own", "leave `copy_of` out"): bool(spec.copy_of),
            (f"another allocation has the network of {name}", "keep a replica"): not spec.replicas
            and name in shared,
            (limits.PROJECT_REPLICAS.exceeded_message, "split the ensemble"): replicas
            > limits.PROJECT_REPLICAS.most,
            (limits.PROJECT_PORTS.exceeded_message, "split the ensemble"): ports > limits.PROJECT_PORTS.most,
        }
        for (text, hint), applies in problems.items():
            if applies:
                reader.report.error(
                    join_field_path(path, "replicas"),
                    locator.locate("allocations", name, "replicas"),
                    text,
                    hint,
                )
                return
        if spec.spread and spec.replicas:
            reader.context.spend(spec.replicas * len(ensemble.edges), path, mark)
            _check_spread(spec, reader, locator)
    total = sum(spec.replicas for spec in specs.values())
    if total > max_allocations:
        reader.error(
            "allocations",
            f"{total} allocations with their replicas are more than {max_allocations}",
            "ask for fewer",
        )
    elif specs and not total:
        reader.error("allocations", "no allocation has a replica", "keep one, or stop the deployment")


def _check_group(spec: AllocationSpec, reader: FieldReader, locator: SourceLocator) -> None:
    """Report what keeps the copies of a group from finding each other, or from starting together."""
    own_address = spec.in_ensemble_network and spec.workload.network_mode != HOST
    rolling = [
        update
        for update in (spec.update, spec.rollback)
        if update is not None and update.order == START_FIRST
    ]
    problems = {
        ("only containers form a group", "use the executor docker"): not spec.abilities.hands_over_names,
        ("each replica of a group needs an address of its own", "leave `network_mode` out"): not own_address,
        ("a group is replaced as a whole, after its end", "leave `order: start-first` out"): bool(rolling),
    }
    path, mark = (
        join_field_path(join_field_path("allocations", spec.name), "group"),
        locator.locate("allocations", spec.name, "group"),
    )
    for text, hint in (problem for problem, applies in problems.items() if applies):
        reader.report.error(path, mark, text, hint)


def _check_spread(spec: AllocationSpec, reader: FieldReader, locator: SourceLocator) -> None:
    """Say what the copies on other machines do not have."""
    path = join_field_path(join_field_path("allocations", spec.name), "spread")
    mark = locator.locate("allocations", spec.name, "spread")
    hint = "leave `spread` out"
    if spec.network_owner:
        reader.report.error(path, mark, f"{spec.name} needs the machine of {spec.network_owner[:63]}", hint)
    elif plain := [other[:63] for other in spec.depends_on if other not in spec.wait_for]:
        message = f"{spec.name} depends on {plain[0]}, and `depends_on` does not reach other machines"
        reader.report.error(path, mark, message, f"write `wait_for: {{{plain[0]}: healthy}}`, or {hint}")
    if spec.volumes:
        message = f"a volume stays on its machine: replicas of {spec.name} on other machines have their own"
        reader.report.warn(path, mark, message, f"{hint} if they need the same files")
