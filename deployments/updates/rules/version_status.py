"""The state of a version, in one word."""

from enum import StrEnum
from typing import Final

from deployments.rules.states import UpdateState


class Standing(StrEnum):
    """How a version stands in the history of its deployment."""

    STARTING = "starting"  # the deployment launches with it
    UPDATING = "updating"
    PAUSED = "paused"
    UP = "up"
    ENDED = "ended"  # the deployment has ended with it
    REPLACED = "replaced"  # it was up, and a later one is wanted
    FAILED = "failed"
    CANCELLED = "cancelled"
    SUPERSEDED = "superseded"  # a later one came before it was up


_BY_UPDATE_STATE: Final[dict[str, Standing]] = {
    UpdateState.ROLLING: Standing.UPDATING,
    UpdateState.PAUSED: Standing.PAUSED,
    UpdateState.HALTED: Standing.PAUSED,
    UpdateState.UNDOING: Standing.FAILED,
    UpdateState.UNDONE: Standing.FAILED,
    UpdateState.CANCELLING: Standing.CANCELLED,
    UpdateState.CANCELLED: Standing.CANCELLED,
    UpdateState.SUPERSEDED: Standing.SUPERSEDED,
}


def derive_version_status(update: str, *, wanted: bool, ended: bool, was_up: bool) -> Standing:
    """Return how a version stands. `update` is the state of the update to it, empty without one."""
    if update in _BY_UPDATE_STATE:
        return _BY_UPDATE_STATE[update]
    if wanted:
        return Standing.ENDED if ended else Standing.UP if was_up else Standing.STARTING
    return Standing.REPLACED if was_up or update else Standing.SUPERSEDED
