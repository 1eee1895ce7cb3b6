"""The phase of an instance, from its wish and from what its node has reported. docs/engine.md has the table."""

from __future__ import annotations

from enum import StrEnum
from typing import Final

from deployments.rules.states import Desired


class Phase(StrEnum):
    """Where an instance is between its commit and its end."""

    HELD = "held"
    STANDING_BY = "standing by"
    ABORTED = "aborted"
    BESIDE = "beside"
    ENDED_BESIDE = "ended beside"
    SERVING = "serving"
    ENDED = "ended"
    RESUMING = "resuming"
    STOPPING = "stopping"
    STOPPED = "stopped"
    RETIRING = "retiring"
    RETIRED = "retired"


# The phases of each wish: while the instance may run, and once it has ended.
_OF_WISH: Final = {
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
TOLD_TO_RUN: Final = (LIVE | ACTIVE) - WAITING
RETIRED: Final = frozenset({Phase.RETIRING, Phase.RETIRED})


def phase_of(desired: Desired, *, ended: bool, current: bool, again: bool) -> Phase:
    """Return the phase of an instance. `again`: somebody has asked for an attempt after its last one."""
    if desired is Desired.RUN and ended and again:
        return Phase.RESUMING
    if desired is Desired.RUN and not current:
        return Phase.ENDED_BESIDE if ended else Phase.BESIDE
    before, after = _OF_WISH[desired]
    return after if ended else before
