"""Choose a valid name for each allocation."""

import re
from collections.abc import Iterable

from deployments.compose.notes import TranslationNotes
from deployments.ensemble.names import LABEL, MAX_LABEL
from deployments.ensemble.problems import SourcePosition

_INVALID_CHARACTERS = re.compile(r"[^A-Za-z0-9-]+")
_WORD = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.-]*")


class AllocationNamer:
    """Gives each allocation a unique and valid name."""

    def __init__(self, notes: TranslationNotes) -> None:
        self.notes = notes
        self._taken: set[str] = set()

    def claim_name(self, name: str, path: str, mark: SourcePosition) -> str:
        """Return a free name for the service, and note if it differs from its own."""
        wanted = base = derive_allocation_name(name)
        number = 2
        while wanted.lower() in self._taken:
            wanted = _truncate(base, f"-{number}") + f"-{number}"
            number += 1
        self._taken.add(wanted.lower())
        assert LABEL.fullmatch(wanted)
        if wanted != name:
            self.notes.record_difference(
                path, mark, f"the name {name[:60]!r} is no host name: the service is called {wanted}"
            )
        return wanted


def derive_allocation_name(service: str) -> str:
    """Return the name that a service gets, unless another one has that."""
    return _truncate(_INVALID_CHARACTERS.sub("-", service).strip("-") or "service", "")


def _truncate(base: str, suffix: str) -> str:
    return base[: MAX_LABEL - len(suffix)].rstrip("-") or "s"


def extract_host_words(texts: Iterable[str]) -> set[str]:
    """Return all words of the texts that may be the name of a host."""
    return {word.rstrip(".-").lower() for text in texts for word in _WORD.findall(text)}
