"""Build the ensemble as a tree from the services, with the place in the compose file of each part."""

from dataclasses import dataclass, field
from typing import Any

from deployments.compose.grouping import RECOVERY, SAME_NODE
from deployments.compose.naming import AllocationNamer
from deployments.compose.notes import EXTENSION_KEY, TranslationNotes
from deployments.compose.ports import build_node_ports
from deployments.compose.service import ComposeService
from deployments.compose.start_order import ServiceDependency
from deployments.compose.yaml_writer import CommentedText
from deployments.ensemble import limits
from deployments.ensemble.model import COMPLETED, HEALTHY, IMAGE, KEEP, LIMIT, NONE, STARTED
from deployments.ensemble.names import ALIAS
from deployments.ensemble.problems import SourcePosition, join_field_path
from deployments.ensemble.workload.options import SHARED_NETWORK


@dataclass(slots=True)
class Assembly:
    """The ensemble, and for its paths the path and place in the compose file."""

    tree: dict[str, Any]
    places: dict[str, tuple[str, SourcePosition]] = field(default_factory=dict)


def assemble_ensemble(
    services: list[ComposeService], project: str, notes: TranslationNotes, port_range: tuple[int, int]
) -> Assembly:
    """Return the ensemble. `port_range` is the range of public ports that nodes offer."""
    services_by_name = {service.name: service for service in services}
    for service in services:
        _resolve_shared_network(service, services_by_name, notes)
        _resolve_dependencies(service, services_by_name, notes)
        if service.place.results and service.restarts.policy != "always":
            service.task = True
    tree: dict[str, Any] = {"version": "V1"}
    if project:
        tree["metadata"] = {"name": project}
    tree["allocations"] = {}
    assembly = Assembly(tree)
    namer = AllocationNamer(notes)
    names = {service.name: namer.claim_name(service.name, service.path, service.mark) for service in services}
    for service in services:
        _resolve_links(service, services_by_name, notes)
        if other := get_network_owner(service.execution):
            service.execution["network_mode"] = f"{SHARED_NETWORK}{names[other]}"
    for service in services:
        _add_allocation(service, services_by_name, names, notes, assembly)
    tree["nodes"] = _build_nodes(services, names, notes, port_range, assembly)
    return assembly


def get_network_owner(execution: dict[str, Any]) -> str:
    """Return the service whose network an execution shares, empty for none."""
    mode = str(execution.get("network_mode") or "")
    return mode.removeprefix(SHARED_NETWORK) if mode.startswith(SHARED_NETWORK) else ""


def _resolve_shared_network(
    service: ComposeService, services_by_name: dict[str, ComposeService], notes: TranslationNotes
) -> None:
    """Find the service whose network this one shares. Without it, a workload would go past its VPN."""
    kind, _, name = str(service.execution.get("network_mode") or "").partition(":")
    if not name:
        return
    if kind == "container":
        name = next((other.name for other in services_by_name.values() if name in other.aliases), name)
    if name not in services_by_name or name == service.name:
        notes.record_error(
            join_field_path(service.path, "network_mode"),
            service.mark,
            f"it has the network of {name[:60]!r}, which is no service of this file",
            "add that service to the file, or leave `network_mode` out",
        )
        del service.execution["network_mode"]
        return
    service.execution["network_mode"] = f"{SHARED_NETWORK}{name}"
    if services_by_name[name].place.node != service.place.node:
        message = f"it has the network of {name[:60]}, which is in another group"
        notes.record_error(join_field_path(service.path, "network_mode"), service.mark, message, SAME_NODE)
    service.depends_on.setdefault(name, ServiceDependency(STARTED, service.mark))


def _resolve_links(
    service: ComposeService, services_by_name: dict[str, ComposeService], notes: TranslationNotes
) -> None:
    """Keep the links that give a service another name. Such a name does not reach another machine."""
    links = [(other, name) for other, name in service.links if other in services_by_name and name != other]
    for other, name in links:
        if services_by_name[other].place.node != service.place.node:
            message = f"it calls {other[:60]} {name[:60]!r}, which works only on the same node"
            hint = f"make that name one of its `aliases`, or {SAME_NODE}"
            notes.record_error(join_field_path(service.path, "links"), service.mark, message, hint)
    if links:
        service.execution["links"] = [f"{other}:{name}" for other, name in links]


def _resolve_dependencies(
    service: ComposeService, services_by_name: dict[str, ComposeService], notes: TranslationNotes
) -> None:
    for name, wait in list(service.depends_on.items()):
        path = join_field_path(service.path, "depends_on")
        other = services_by_name.get(name)
        if other is None or name == service.name:
            del service.depends_on[name]
            what = "itself" if other is not None else f"{name[:60]!r}, which is not there"
            is_left_out = other is None and join_field_path("services", name) in notes.listed
            if wait.required:
                record = notes.record_difference if is_left_out else notes.record_error
                record(path, wait.mark, f"it waits for {what}")
            continue
        if wait.condition == COMPLETED:
            other.task = other.awaited_to_end = True
        elif wait.condition == HEALTHY:
            other.awaited_healthy = True
            if other.health == {"type": NONE}:
                message = f"it waits for the health of {name[:60]}, whose check is off: its start counts"
                notes.record_difference(path, wait.mark, message)
        if not wait.required and wait.condition != STARTED:
            message = f"it does not start if {name[:60]} fails, although that is not required"
            notes.record_difference(path, wait.mark, message, "write `condition: service_started`")


def _collect_aliases(service: ComposeService, own: str, notes: TranslationNotes) -> list[str]:
    """Return the further names by which others find the service: all names that the file gives it."""
    aliases = []
    for name in dict.fromkeys([service.name, *service.aliases]):
        if not ALIAS.fullmatch(name):
            notes.record_difference(
                service.path, service.mark, f"{name[:60]!r} is no name for others on the network"
            )
        elif name != own:
            aliases.append(name)
    return aliases


def _add_allocation(
    service: ComposeService,
    services_by_name: dict[str, ComposeService],
    names: dict[str, str],
    notes: TranslationNotes,
    assembly: Assembly,
) -> None:
    sizing = service.sizing
    amounts = {"cpu": sizing.cores, "ram": sizing.ram, "disk": sizing.disk}
    assumed = "; ".join(f"{part} {amounts[part]}" for part in sizing.assumed)
    notes.record_assumption(service.path, service.mark, assumed)
    # Each copy waits for each copy of the others.
    waits = service.replicas * sum(services_by_name[other].replicas for other in service.depends_on)
    notes.charge_limit(limits.PROJECT_VALUES, waits, service.path, service.mark)
    name = names[service.name]
    assembly.tree["allocations"][name] = _build_allocation(
        service, names, _collect_aliases(service, name, notes)
    )
    assembly.places[join_field_path("allocations", name)] = (service.path, service.mark)


def _build_allocation(service: ComposeService, names: dict[str, str], aliases: list[str]) -> dict[str, Any]:
    sizing = service.sizing

    def amount(part: str, text: str) -> CommentedText:
        return CommentedText.with_comment(text, "assumed" if part in sizing.assumed else "")

    resources: dict[str, Any] = {
        "cpu": {"cores": amount("cpu", sizing.cores)},
        "ram": {"size": amount("ram", sizing.ram)},
        "disk": {"size": amount("disk", sizing.disk)},
    }
    for part, limit in sizing.limits.items():
        resources[part][LIMIT] = CommentedText(limit)
    if sizing.gpus:
        resources["gpus"] = sizing.gpus
    allocation: dict[str, Any] = {"type": "task" if service.task else "service", "executor": "docker"}
    if service.replicas != 1:
        allocation["replicas"] = service.replicas
    if service.place.autoscale:
        allocation["autoscale"] = dict(service.place.autoscale)
    if service.place.spread:
        allocation["spread"] = True
    if service.place.group:
        allocation["group"] = True
    policy: dict[str, Any] = {} if service.task else dict(service.restarts.to_execution_fields())
    if aliases:
        policy["network_aliases"] = aliases
    if service.place.drain_period:
        policy["drain_period"] = service.place.drain_period
    allocation |= {"resources": resources, "execution": service.execution | policy}
    if service.depends_on:
        allocation["depends_on"] = [names[other] for other in service.depends_on]
        allocation["wait_for"] = {names[other]: wait.condition for other, wait in service.depends_on.items()}
    if service.awaited_to_end:
        allocation["ready_when"] = "completed"
    if service.health and not service.task:
        allocation["healthcheck"] = service.health
    elif service.task and service.awaited_healthy:
        allocation["healthcheck"] = service.health or {"type": IMAGE, "on_unhealthy": KEEP}
    if service.place.results:
        allocation["results"] = list(service.place.results)
    if service.volumes:
        allocation["volume"] = service.volumes
    if service.place.backup:
        allocation["backup"] = dict(service.place.backup)
    allocation |= service.updates
    return allocation | (
        service.restarts.to_task_fields() if service.task else service.restarts.to_service_fields()
    )


def _build_nodes(
    services: list[ComposeService],
    names: dict[str, str],
    notes: TranslationNotes,
    port_range: tuple[int, int],
    assembly: Assembly,
) -> dict[str, Any]:
    nodes: dict[str, Any] = {}
    for name, members in _group_by_node(services, notes).items():
        assembly.places[join_field_path("nodes", name)] = (members[0].path, members[0].mark)
        node: dict[str, Any] = {"allocations": [names[member.name] for member in members]}
        node |= _merge_node_settings(members, notes)
        if author := next((member for member in members if RECOVERY in member.place.wishes), None):
            written = join_field_path(join_field_path(author.path, EXTENSION_KEY), RECOVERY)
            assembly.places[join_field_path(join_field_path("nodes", name), RECOVERY)] = (
                written,
                author.mark,
            )
        # A service without copies takes no port from one that runs.
        by_port_priority = sorted(members, key=lambda member: not member.replicas)
        ports = build_node_ports(
            [(names[service.name], port) for service in by_port_priority for port in service.ports],
            notes,
            port_range,
        )
        if ports:
            node["ports"] = ports
        nodes[name] = node
    return nodes


def _group_by_node(
    services: list[ComposeService], notes: TranslationNotes
) -> dict[str, list[ComposeService]]:
    """Return the services of each ensemble node. A volume that two nodes share is an error."""
    nodes: dict[str, list[ComposeService]] = {}
    first: dict[str, ComposeService] = {}
    for service in services:
        nodes.setdefault(service.place.node, []).append(service)
        # A folder of the host is each machine's own, as the author will expect.
        # So is a folder beside the file that the service only reads.
        kept = (
            volume["src"]
            for volume in service.volumes
            if not (volume.get("stands_for") and volume.get("read_only"))
        )
        for name in (source for source in kept if not source.startswith("/")):
            other = first.setdefault(name, service)
            if other.place.node != service.place.node:
                message = f"it shares the volume {name} with {other.name[:60]}, which is in another group"
                notes.record_error(
                    join_field_path(service.path, EXTENSION_KEY), service.mark, message, SAME_NODE
                )
    return nodes


def _merge_node_settings(members: list[ComposeService], notes: TranslationNotes) -> dict[str, object]:
    """Return the members of an ensemble node that `x-dms` gives, on which its services have to agree."""
    first: dict[str, ComposeService] = {}
    for service in members:
        for key, value in service.place.wishes.items():
            other = first.setdefault(key, service)
            if other.place.wishes[key] != value:
                message = f"it runs on one machine with {other.name[:60]}, which has another `{key}`"
                hint = "write it once; services that share a volume, a folder or a `node` stay together"
                notes.record_error(
                    join_field_path(join_field_path(service.path, EXTENSION_KEY), key),
                    service.mark,
                    message,
                    hint,
                )
    return {key: service.place.wishes[key] for key, service in first.items()}
