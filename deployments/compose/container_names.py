"""Give a service the name of its container under Compose, `PROJECT-SERVICE-1`, if the project calls it so.

Other services get no such alias: it would change every ensemble, and `apply` would replace all their containers.
"""

from collections.abc import Iterator, Sequence

from deployments.compose.naming import extract_host_words
from deployments.compose.notes import TranslationNotes
from deployments.compose.service import ComposeService
from deployments.ensemble.workload.files import FILES


def add_container_names(services: Sequence[ComposeService], project: str, notes: TranslationNotes) -> None:
    """Add the names that some service uses to the aliases, and note those of copies, which cannot have their own."""
    used = extract_host_words(text for service in services for text in _iter_service_texts(service))
    for service in services:
        for number in range(1, service.replicas + 1):
            name = f"{project}-{service.name}-{number}"
            if name.lower() not in used:
                continue
            if service.replicas == 1:
                service.aliases.append(name)
            else:
                message = f"{name[:80]}, the name that compose gives to this replica, leads nowhere"
                notes.record_difference(
                    service.path, service.mark, message, f"write {service.name[:60]}-{number}"
                )


def _iter_service_texts(service: ComposeService) -> Iterator[str]:
    yield from service.texts
    yield from (service.health or {}).get("exec", ())
    yield from (file.get("content", "") for file in service.execution.get(FILES, ()))
