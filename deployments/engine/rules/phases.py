"""Derives the phase of an instance from its desired state and reported status."""

from enum import StrEnum
from typing import Final

from deployments.rules.states import Desired


class Phase(StrEnum):
    """The stage of an instance's life cycle."""

    HELD = "held"  # it has only reserved its capacity
    STANDING_BY = "standing by"  # it is being prepared, or waits for its turn
    ABORTED = "aborted"  # its commit was refused, its preparation failed, or its machine was lost
    BESIDE = "beside"  # it runs beside the current instance, which it will replace
    ENDED_BESIDE = "ended beside"  # it ended before it became current
    SERVING = "serving"  # it is current, and is starting, running or waiting for a restart
    ENDED = "ended"  # it has completed or failed, and is not restarted
    RESUMING = "resuming"  # it has ended, and is to start again at a user's request
    STOPPING = "stopping"
    STOPPED = "stopped"  # it stays assigned to its node
    RETIRING = "retiring"  # it still holds its capacity
    RETIRED = "retired"  # it remains only as history


# For each desired state: the phase while the instance is live, and the phase after it has ended.
_PHASES_BY_DESIRED: Final = {
    Desired.HOLD: (Phase.HELD, Phase.ABORTED),
    Desired.STANDBY: (Phase.STANDING_BY, Phase.ABORTED),
    Desired.RUN: (Phase.SERVING, Phase.ENDED),
    Desired.STOP: (Phase.STOPPING, Phase.STOPPED),
    Desired.RETIRE: (Phase.RETIRING, Phase.RETIRED),
}
WAITING: Final = frozenset({Phase.HELD, Phase.STANDING_BY})
NEW: Final = WAITING | {Phase.ABORTED}
BESIDE: Final = frozenset({Phase.BESIDE, Phase.ENDED_BESIDE})
ACTIVE: Final = WAITING | {Phase.BESIDE, Phase.SERVING, Phase.RESUMING}
LIVE: Final = WAITING | {Phase.BESIDE, Phase.SERVING, Phase.STOPPING, Phase.RETIRING}
DISPATCHED: Final = (LIVE | ACTIVE) - WAITING
RETIRED: Final = frozenset({Phase.RETIRING, Phase.RETIRED})


def derive_phase(desired: Desired, *, ended: bool, current: bool, restart_requested: bool) -> Phase:
    """Return the phase of an instance. `restart_requested` means that a user has requested another attempt."""
    if desired is Desired.RUN and ended and restart_requested:
        return Phase.RESUMING
    if desired is Desired.RUN and not current:
        return Phase.ENDED_BESIDE if ended else Phase.BESIDE
    live_phase, ended_phase = _PHASES_BY_DESIRED[desired]
    return ended_phase if ended else live_phase
