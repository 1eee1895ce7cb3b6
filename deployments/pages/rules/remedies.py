"""Chooses the button that most likely mends a failed deployment."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from deployments.rules.failures import ENDED_BY_PROVIDER, MACHINE_CAUSES, WRITTEN_OFF, Cause
from deployments.rules.reasons import ReasonLine, can_waiting_help

CHANGE: Final = "change"
LOG: Final = "log"
QUEUE: Final = "queue"
START: Final = "start"

# The program has ended by itself, and only its log says why.
_IN_THE_LOG: Final = frozenset({Cause.EXIT_CODE, Cause.UNHEALTHY, Cause.BUILD_FAILED, "health"})
# Nothing is wrong with the deployment, so a second try may pass.
_TRANSIENT: Final = frozenset(
    {
        *MACHINE_CAUSES,
        *ENDED_BY_PROVIDER,
        Cause.KILLED,
        Cause.GONE,
        *WRITTEN_OFF,
        Cause.REFUSED,
        Cause.IDLE_GPUS,
        Cause.GPU_FAILED,
        Cause.ENGINE_UNREACHABLE,
        Cause.REGISTRY_UNREACHABLE,
    }
)
_CHANGES: Final[Mapping[str, str]] = {
    Cause.OOM_KILLED: "Give it more memory",
    Cause.DISK_LIMIT: "Give it more disk",
    Cause.MAX_RUNTIME: "Give it more time",
    Cause.IMAGE_MISSING: "Correct the image",
}


def failed_for_capacity(reasons: Sequence[ReasonLine]) -> bool:
    """Return whether each part that found no machine could get one later."""
    # Lines without a machine only summarize the others.
    refusals = [reason for reason in reasons if reason.get("peer") and reason.get("subject")]
    return can_waiting_help({reason["subject"] for reason in refusals}, refusals)


def choose_remedy(checks: Iterable[str]) -> tuple[str, str]:
    """Return the kind of remedy for the failed checks of a deployment, and the words for a change."""
    # A service that fails only because its dependency has failed says nothing about the cause.
    first = next((check for check in checks if check != Cause.DEPENDENCY_FAILED), "")
    kind = LOG if not first or first in _IN_THE_LOG else START if first in _TRANSIENT else CHANGE
    return kind, _CHANGES.get(first, "Change")
