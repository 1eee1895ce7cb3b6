"""Build the ensemble as a tree from the services, with the place in the compose file of each part."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

from deployments.spec.ensemble import limits
from deployments.spec.ensemble.model import COMPLETED, HEALTHY, IMAGE, KEEP, LIMIT, NONE, STARTED
from deployments.spec.ensemble.names import ALIAS
from deployments.spec.ensemble.problems import Mark, join
from deployments.spec.ensemble.workload.options import SHARED_NETWORK
from deployments.spec.translate.emit import Noted
from deployments.spec.translate.grouping import RECOVERY, SAME_NODE
from deployments.spec.translate.naming import Names
from deployments.spec.translate.notes import OWN, Notes
from deployments.spec.translate.ports import public_ports
from deployments.spec.translate.service import Service
from deployments.spec.translate.starting.order import Wait


@dataclass(slots=True)
class Assembly:
    """The ensemble, and for its paths the path and place in the compose file."""

    tree: dict[str, Any]
    places: dict[str, tuple[str, Mark]] = field(default_factory=dict)


def assemble(services: list[Service], project: str, notes: Notes, reach: tuple[int, int]) -> Assembly:
    """Return the ensemble. `reach` is the range of public ports that nodes offer."""
    known = {service.name: service for service in services}
    for service in services:
        _settle_network(service, known, notes)
        _settle_dependencies(service, known, notes)
    tree: dict[str, Any] = {"version": "V1"}
    if project:
        tree["metadata"] = {"name": project}
    tree["allocations"] = {}
    found = Assembly(tree)
    made = Names(notes)
    names = {service.name: made.take(service.name, service.path, service.mark) for service in services}
    for service in services:
        _settle_links(service, known, notes)
        if other := shared_network(service.execution):
            service.execution["network_mode"] = f"{SHARED_NETWORK}{names[other]}"
    for service in services:
        _allocations(service, known, names, notes, found)
    tree["nodes"] = _nodes(services, names, notes, reach, found)
    return found


def shared_network(execution: dict[str, Any]) -> str:
    """Return the service whose network an execution shares, empty for none."""
    mode = str(execution.get("network_mode") or "")
    return mode.removeprefix(SHARED_NETWORK) if mode.startswith(SHARED_NETWORK) else ""


def _settle_network(service: Service, known: dict[str, Service], notes: Notes) -> None:
    """Find the service whose network this one shares. Without it, a workload would go past its VPN."""
    kind, _, name = str(service.execution.get("network_mode") or "").partition(":")
    if not name:
        return
    if kind == "container":
        name = next((other.name for other in known.values() if name in other.aliases), name)
    if name not in known or name == service.name:
        notes.refuse(
            join(service.path, "network_mode"),
            service.mark,
            f"it has the network of {name[:60]!r}, which is no service of this file",
            "add that service to the file, or leave `network_mode` out",
        )
        del service.execution["network_mode"]
        return
    service.execution["network_mode"] = f"{SHARED_NETWORK}{name}"
    if known[name].place.node != service.place.node:
        said = f"it has the network of {name[:60]}, which is on another node"
        notes.refuse(join(service.path, "network_mode"), service.mark, said, SAME_NODE)
    service.depends_on.setdefault(name, Wait(STARTED, service.mark))


def _settle_links(service: Service, known: dict[str, Service], notes: Notes) -> None:
    """Keep the links that give a service another name. Such a name does not reach another machine."""
    links = [(other, name) for other, name in service.links if other in known and name != other]
    for other, name in links:
        if known[other].place.node != service.place.node:
            said = f"it calls {other[:60]} {name[:60]!r}, which works only on the same node"
            hint = f"make that name one of its `aliases`, or {SAME_NODE}"
            notes.refuse(join(service.path, "links"), service.mark, said, hint)
    if links:
        service.execution["links"] = [f"{other}:{name}" for other, name in links]


def _settle_dependencies(service: Service, known: dict[str, Service], notes: Notes) -> None:
    for name, wait in list(service.depends_on.items()):
        path = join(service.path, "depends_on")
        other = known.get(name)
        if other is None or name == service.name:
            del service.depends_on[name]
            what = "itself" if other is not None else f"{name[:60]!r}, which is not there"
            if wait.required:
                notes.lost(path, wait.mark, f"it waits for {what}")
            continue
        if wait.condition == COMPLETED:
            other.task = other.awaited_to_end = True
        elif wait.condition == HEALTHY:
            other.awaited_healthy = True
            if other.health == {"type": NONE}:
                said = f"it waits for the health of {name[:60]}, whose check is off: its start counts"
                notes.lost(path, wait.mark, said)
        if not wait.required and wait.condition != STARTED:
            said = f"it does not start if {name[:60]} fails, although that is not required"
            notes.lost(path, wait.mark, said, "write `condition: service_started`")


def _aliases(service: Service, own: str, notes: Notes) -> list[str]:
    """Return the further names by which others find the service: all names that the file gives it."""
    found = []
    for name in dict.fromkeys([service.name, *service.aliases]):
        if not ALIAS.fullmatch(name):
            notes.lost(service.path, service.mark, f"{name[:60]!r} is no name for others on the network")
        elif name != own:
            found.append(name)
    return found


def _allocations(
    service: Service, known: dict[str, Service], names: dict[str, str], notes: Notes, found: Assembly
) -> None:
    sizing = service.sizing
    amounts = {"cpu": sizing.cores, "ram": sizing.ram, "disk": sizing.disk}
    assumed = "; ".join(f"{part} {amounts[part]}" for part in sizing.assumed)
    notes.assume(service.path, service.mark, assumed)
    # Each copy waits for each copy of the others.
    waits = service.replicas * sum(known[other].replicas for other in service.depends_on)
    notes.count(limits.PROJECT_VALUES, waits, service.path, service.mark)
    name = names[service.name]
    found.tree["allocations"][name] = _allocation(service, names, _aliases(service, name, notes))
    found.places[join("allocations", name)] = (service.path, service.mark)


def _allocation(service: Service, names: dict[str, str], aliases: list[str]) -> dict[str, Any]:
    sizing = service.sizing

    def amount(part: str, text: str) -> Noted:
        return Noted.of(text, "assumed" if part in sizing.assumed else "")

    resources: dict[str, Any] = {
        "cpu": {"cores": amount("cpu", sizing.cores)},
        "ram": {"size": amount("ram", sizing.ram)},
        "disk": {"size": amount("disk", sizing.disk)},
    }
    for part, limit in sizing.limits.items():
        resources[part][LIMIT] = Noted(limit)
    if sizing.gpus:
        resources["gpus"] = sizing.gpus
    found: dict[str, Any] = {"type": "task" if service.task else "service", "executor": "docker"}
    if service.replicas != 1:
        found["replicas"] = service.replicas
    if service.place.autoscale:
        found["autoscale"] = dict(service.place.autoscale)
    if service.place.spread:
        found["spread"] = True
    if service.place.group:
        found["group"] = True
    policy: dict[str, Any] = {} if service.task else dict(service.restarts.of_execution())
    if aliases:
        policy["network_aliases"] = aliases
    if service.place.drain_period:
        policy["drain_period"] = service.place.drain_period
    found |= {"resources": resources, "execution": service.execution | policy}
    if service.depends_on:
        # A site of an earlier release reads only the first of the two.
        found["depends_on"] = [names[other] for other in service.depends_on]
        found["wait_for"] = {names[other]: wait.condition for other, wait in service.depends_on.items()}
    if service.awaited_to_end:
        found["ready_when"] = "completed"
    if service.health and not service.task:
        found["healthcheck"] = service.health
    elif service.task and service.awaited_healthy:
        found["healthcheck"] = service.health or {"type": IMAGE, "on_unhealthy": KEEP}
    if service.volumes:
        found["volume"] = service.volumes
    if service.place.backup:
        found["backup"] = dict(service.place.backup)
    found |= service.updates
    return found | (service.restarts.of_task() if service.task else service.restarts.of_service())


def _nodes(
    services: list[Service],
    names: dict[str, str],
    notes: Notes,
    reach: tuple[int, int],
    found: Assembly,
) -> dict[str, Any]:
    nodes: dict[str, Any] = {}
    for name, members in _by_node(services, notes).items():
        found.places[join("nodes", name)] = (members[0].path, members[0].mark)
        node: dict[str, Any] = {"allocations": [names[member.name] for member in members]}
        node |= _wishes(members, notes)
        if author := next((member for member in members if RECOVERY in member.place.wishes), None):
            written = join(join(author.path, OWN), RECOVERY)
            found.places[join(join("nodes", name), RECOVERY)] = (written, author.mark)
        # A service without copies takes no port from one that runs.
        asking = sorted(members, key=lambda member: not member.replicas)
        ports = public_ports([(names[one.name], port) for one in asking for port in one.ports], notes, reach)
        if ports:
            node["ports"] = ports
        nodes[name] = node
    return nodes


def _by_node(services: list[Service], notes: Notes) -> dict[str, list[Service]]:
    """Return the services of each ensemble node. A volume that two nodes share is an error."""
    nodes: dict[str, list[Service]] = {}
    first: dict[str, Service] = {}
    for service in services:
        nodes.setdefault(service.place.node, []).append(service)
        # A folder of the host is each machine's own, as the author will expect.
        # So is a folder beside the file that the service only reads.
        kept = (one["src"] for one in service.volumes if not (one.get("stands_for") and one.get("read_only")))
        for name in (source for source in kept if not source.startswith("/")):
            other = first.setdefault(name, service)
            if other.place.node != service.place.node:
                said = f"it shares the volume {name} with {other.name[:60]}, which is on another node"
                notes.refuse(join(service.path, OWN), service.mark, said, SAME_NODE)
    return nodes


def _wishes(members: list[Service], notes: Notes) -> dict[str, object]:
    """Return the members of an ensemble node that `x-dms` gives, on which its services have to agree."""
    first: dict[str, Service] = {}
    for service in members:
        for key, value in service.place.wishes.items():
            other = first.setdefault(key, service)
            if other.place.wishes[key] != value:
                said = f"it runs on one machine with {other.name[:60]}, which has another `{key}`"
                hint = "write it once; services that share a volume, a folder or a `node` stay together"
                notes.refuse(join(join(service.path, OWN), key), service.mark, said, hint)
    return {key: service.place.wishes[key] for key, service in first.items()}
