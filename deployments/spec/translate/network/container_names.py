"""Give a service the name of its container under Compose, `PROJECT-SERVICE-1`, if the project calls it so.

Other services get no such alias: it would change every ensemble, and `apply` would replace all their containers.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from deployments.spec.ensemble.workload.files import FILES
from deployments.spec.translate.naming import mentions
from deployments.spec.translate.notes import Notes
from deployments.spec.translate.service import Service


def add_container_names(services: Sequence[Service], project: str, notes: Notes) -> None:
    """Add the names that some service uses to the aliases, and note those of copies, which cannot have their own."""
    used = mentions(text for service in services for text in _texts(service))
    for service in services:
        for number in range(1, service.replicas + 1):
            name = f"{project}-{service.name}-{number}"
            if name.lower() not in used:
                continue
            if service.replicas == 1:
                service.aliases.append(name)
            else:
                said = f"{name[:80]}, the name that compose gives to this copy, leads nowhere"
                notes.lost(service.path, service.mark, said, f"write {service.name[:60]}-{number}")


def _texts(service: Service) -> Iterator[str]:
    yield from service.texts
    yield from (service.health or {}).get("exec", ())
    yield from (file.get("content", "") for file in service.execution.get(FILES, ()))
