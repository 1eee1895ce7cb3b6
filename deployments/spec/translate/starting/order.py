"""Read the order of services: `depends_on` with its conditions, and the members that imply one."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from dataclasses import dataclass
from typing import Final

from deployments.spec.ensemble.model import COMPLETED, HEALTHY, STARTED
from deployments.spec.ensemble.problems import Mark
from deployments.spec.ensemble.text.tree import Mapping
from deployments.spec.ensemble.workload.options import SHARED_NETWORK
from deployments.spec.translate.notes import Notes, Section

DEPENDS_ON: Final = "depends_on"
CONDITIONS: Final = {
    "service_started": STARTED,
    "service_healthy": HEALTHY,
    "service_completed_successfully": COMPLETED,
}


@dataclass(frozen=True, slots=True)
class Wait:
    """The condition of another service that a service waits for. One that is not `required` may be left out."""

    condition: str
    mark: Mark
    required: bool = True


def read_depends_on(service: Section) -> dict[str, Wait]:
    """Return the services that `depends_on` names."""
    if not isinstance(service.take(DEPENDS_ON), Mapping):
        return {row.text: Wait(STARTED, row.mark) for row in service.scalars(DEPENDS_ON)}
    listed = service.part(DEPENDS_ON)
    assert listed is not None
    mode = service.text("network_mode")
    return {name: _wait(listed, name, follows=mode == SHARED_NETWORK + name) for name in listed.node.items}


def _wait(listed: Section, name: str, *, follows: bool) -> Wait:
    """Read one entry. A service `follows` the one whose network it has: it restarts with it anyway."""
    one = listed.part(name)
    if one is None:
        return Wait(STARTED, listed.mark(name))
    said = one.text("condition") or "service_started"
    if said not in CONDITIONS:
        hint = f"one of: {', '.join(CONDITIONS)}"
        one.lost("condition", f"the condition {said[:40]!r} is none of compose's", hint)
    if one.true("restart") and not follows:
        one.lost("restart", "restarting with the other service: write `failure_recovery: rest_for_one`")
    required = not one.text("required") or one.true("required")
    return Wait(CONDITIONS.get(said, STARTED), listed.mark(name), required)


def implied(service: Mapping, services: Collection[str]) -> dict[str, Wait]:
    """Return those of the `services` whose name, volumes or namespaces a service uses. They start before it."""
    # Other readers note the faults of these members.
    named = _used(Section(Notes(), "", service))
    return {name: Wait(STARTED, mark) for name, mark in named if name in services}


def _used(service: Section) -> Iterator[tuple[str, Mark]]:
    for key in ("links", "volumes_from"):
        yield from ((row.text.partition(":")[0], row.mark) for row in service.scalars(key))
    for key in ("network_mode", "ipc", "pid"):
        if (text := service.text(key)).startswith(SHARED_NETWORK):
            yield text.removeprefix(SHARED_NETWORK), service.mark(key)


def needed(service: Mapping, services: Collection[str]) -> list[str]:
    """Return the services without which a service does not run."""
    waits = implied(service, services) | read_depends_on(Section(Notes(), "", service))
    return [name for name, wait in waits.items() if wait.required]
