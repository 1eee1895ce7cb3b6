"""The events and reasons of work that waits for other work, its predecessor.

Some readers of the waiting work may not see the predecessor. So a stored statement has only the id of the wait, and
`deployments.chains.visibility` adds the rest for each reader.
"""

from dataclasses import dataclass
from typing import Final

from capabilities.rules.product import DMS
from capabilities.rules.statements import Statement, statement

UNAVAILABLE_PREDECESSOR: Final = "the work that it waits for has failed, or is not available"


@dataclass(frozen=True)
class Predecessor:
    """The work that a wait is for. If the wait has failed, `refusal_index` points into `Wait.refusals`.

    `name` and `refusal` are never stored. Only a reader who may see that work gets them.
    """

    wait_id: int
    any_end: bool
    refusal_index: int | None = None
    name: str | None = None
    refusal: str | None = None


def describe_resubmission(name: str, path: str) -> str:
    """Return the advice for a deployment that cannot exchange the results that it mounts."""
    return f"to get the new ones: {DMS} deploy --replace --after {name}:{path}"


def _describe_ends(predecessors: tuple[Predecessor, ...]) -> str:
    ends = (
        f"{predecessor.name or 'other work'} has {'ended' if predecessor.any_end else 'succeeded'}"
        for predecessor in predecessors
    )
    return ", and ".join(dict.fromkeys(ends))


@statement("waits_for_predecessors")
class WaitsForPredecessors(Statement):
    """The work starts when these waits are met."""

    predecessors: tuple[Predecessor, ...]

    def describe(self) -> str:
        return f"it waits until {_describe_ends(self.predecessors)}"


@statement("waits_met")
class WaitsMet(Statement):
    """The last predecessor has ended as required."""

    predecessors: tuple[Predecessor, ...]

    def describe(self) -> str:
        if not any(predecessor.name for predecessor in self.predecessors):
            return "the work that it waited for has ended"
        return _describe_ends(self.predecessors)


@statement("waits_again", "it waits for other work again")
class WaitsAgain(Statement):
    """An ended job was started again, and needs the current results of its predecessors first."""


@statement("wait_failed")
class WaitFailed(Statement):
    """A wait can never be met."""

    predecessor: Predecessor

    def describe(self) -> str:
        return f"it cannot start: {self.predecessor.refusal or UNAVAILABLE_PREDECESSOR}"


@statement("results_outdated")
class ResultsOutdated(Statement):
    """A service starts with the results that it had, although their job has run again."""

    predecessor: Predecessor
    path: str

    def describe(self) -> str:
        name = self.predecessor.name
        if name is None:
            return "it keeps the results of an earlier run of the work that it waited for"
        return f"it keeps the results of an earlier run of {name}; {describe_resubmission(name, self.path)}"


@statement("release_waits_for_capacity", "it waits for capacity: {detail}")
class ReleaseWaitsForCapacity(Statement):
    """The owner's quota or the site's disk has no room for the work, or for the results that it mounts."""

    detail: str


@statement("release_waits_for_storage", "it waits: {detail}")
class ReleaseWaitsForStorage(Statement):
    """The storage that has the predecessor's results does not answer."""

    detail: str


@statement("release_refused", "it cannot start: {detail}")
class ReleaseRefused(Statement):
    """All waits are met, but the site no longer admits the work."""

    detail: str
