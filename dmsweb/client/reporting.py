"""How work reports its progress. The command line prints it, and the Python API passes it to callbacks."""

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from typing import Final, Protocol

NAMED_MAX: Final = 6


def join_first[Item](items: Sequence[Item], format_item: Callable[[Item], str]) -> str:
    """Return the first few items as a list for people, with the number of the others."""
    more = f" and {len(items) - NAMED_MAX:,} more" if len(items) > NAMED_MAX else ""
    return ", ".join(map(format_item, items[:NAMED_MAX])) + more


class ByteCounter(Protocol):
    """Counts the bytes of one transfer, also from several threads."""

    done: int

    def add(self, size: int) -> None:
        """Count bytes that have arrived."""


class Reporter(Protocol):
    """Receives what a person may want to know while work goes on."""

    def log(self, text: str) -> None:
        """Report a step or a warning."""

    def warn(self, message: str, hint: str) -> None:
        """Report what must not go unnoticed, such as a secret in an upload."""

    def report_problem(self, text: str) -> None:
        """Report a failure after which the rest of the work goes on."""

    def track_transfer(self, label: str, total: int = 0) -> AbstractContextManager[ByteCounter]:
        """Return the counter of a transfer. `total` is 0 if its size is unknown."""
