"""Read the order of services: `depends_on` with its conditions, and the members that imply one."""

from collections.abc import Collection, Iterator
from dataclasses import dataclass
from typing import Final

from deployments.compose.notes import ComposeSection, TranslationNotes
from deployments.ensemble.model import COMPLETED, HEALTHY, STARTED
from deployments.ensemble.problems import SourcePosition
from deployments.ensemble.text.tree import Mapping
from deployments.ensemble.workload.options import SHARED_NETWORK

DEPENDS_ON: Final = "depends_on"
CONDITIONS: Final = {
    "service_started": STARTED,
    "service_healthy": HEALTHY,
    "service_completed_successfully": COMPLETED,
}


@dataclass(frozen=True, slots=True)
class ServiceDependency:
    """The condition of another service that a service waits for. One that is not `required` may be left out."""

    condition: str
    mark: SourcePosition
    required: bool = True


def read_depends_on(service: ComposeSection) -> dict[str, ServiceDependency]:
    """Return the services that `depends_on` names."""
    if not isinstance(service.take(DEPENDS_ON), Mapping):
        return {row.text: ServiceDependency(STARTED, row.mark) for row in service.read_scalars(DEPENDS_ON)}
    dependencies = service.read_section(DEPENDS_ON)
    assert dependencies is not None
    mode = service.read_text("network_mode")
    return {
        name: _read_dependency(dependencies, name, follows=mode == SHARED_NETWORK + name)
        for name in dependencies.node.items
    }


def _read_dependency(dependencies: ComposeSection, name: str, *, follows: bool) -> ServiceDependency:
    """Read one entry. A service `follows` the one whose network it has: it restarts with it anyway."""
    entry = dependencies.read_section(name)
    if entry is None:
        return ServiceDependency(STARTED, dependencies.locate_key(name))
    condition = entry.read_text("condition") or "service_started"
    if condition not in CONDITIONS:
        hint = f"one of: {', '.join(CONDITIONS)}"
        entry.record_error("condition", f"the condition {condition[:40]!r} is none of compose's", hint)
    if entry.read_flag("restart") and not follows:
        entry.record_difference(
            "restart", "restarting with the other service: write `failure_recovery: rest_for_one`"
        )
    required = not entry.read_text("required") or entry.read_flag("required")
    return ServiceDependency(CONDITIONS.get(condition, STARTED), dependencies.locate_key(name), required)


def read_implied_dependencies(service: Mapping, services: Collection[str]) -> dict[str, ServiceDependency]:
    """Return those of the `services` whose name, volumes or namespaces a service uses. They start before it."""
    # Other readers note the faults of these members.
    named = _iter_referenced_services(ComposeSection(TranslationNotes(), "", service))
    return {name: ServiceDependency(STARTED, mark) for name, mark in named if name in services}


def _iter_referenced_services(service: ComposeSection) -> Iterator[tuple[str, SourcePosition]]:
    for key in ("links", "volumes_from"):
        yield from ((row.text.partition(":")[0], row.mark) for row in service.read_scalars(key))
    for key in ("network_mode", "ipc", "pid"):
        if (text := service.read_text(key)).startswith(SHARED_NETWORK):
            yield text.removeprefix(SHARED_NETWORK), service.locate_key(key)


def list_required_services(service: Mapping, services: Collection[str]) -> list[str]:
    """Return the services without which a service does not run."""
    waits = read_implied_dependencies(service, services) | read_depends_on(
        ComposeSection(TranslationNotes(), "", service)
    )
    return [name for name, wait in waits.items() if wait.required]
