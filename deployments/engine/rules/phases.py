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
    """Return the phase of an instance. `restart_requested`: somebody has asked for an attempt after its last one."""
    if desired is Desired.RUN and ended and restart_requested:
        return Phase.RESUMING
    if desired is Desired.RUN and not current:
        return Phase.ENDED_BESIDE if ended else Phase.BESIDE
    before, after = _PHASES_BY_DESIRED[desired]
    return after if ended else before
