"""The table of states: icon and colour of each, and whether it is about to change.

Pages, charts and the admin use this table. People see the stored name, so that page, command line and API agree.
Names that differ only in case (`Running`, `running`) are one state.
"""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class State:
    """How a state looks: `icon` is a Tabler icon, `colour` one of blue, green, orange, red, grey."""

    word: str
    icon: str
    colour: str
    moving: bool = False


_LOOKS: dict[tuple[str, str, bool], tuple[str, ...]] = {
    ("loader-2", "blue", True): (
        "preparing",
        "committing",
        "provisioning",
        "updating",
        "shuttingdown",
        "starting",
        "stopping",
        "pulling",
        "offered",
        "committed",
        "allocating",
        "reverting",
    ),
    ("circle-check", "green", False): (
        "running",
        "completed",
        "won",
        "allocated",
        "ready",
        "available",
        "allowed",
        "active",
        "healthy",
        "reachable",
        "alive",
        "up",
        "used",
        "in force",
        "done",
    ),
    ("alert-triangle", "orange", False): (
        "restarting",
        "draining",
        "suspected",
        "unhealthy",
        "unconfirmed",
        "ending",
        "ends soon",
        "replaced, with a gap",
    ),
    ("player-pause", "orange", False): ("paused",),
    ("refresh", "blue", False): ("changed", "replaced, no gap"),
    ("plus", "green", False): ("new",),
    ("minus", "red", False): ("removed",),
    ("check", "grey", False): ("stays",),
    ("edit", "grey", False): ("draft",),
    ("circle-x", "red", False): (
        "failed",
        "node lost",
        "site lost",
        "refused",
        "revoked",
        "expired",
        "void",
        "unreachable",
        "gone",
        "banned",
        "blocked",
        "undelivered",
    ),
    ("circle-dashed", "grey", False): (
        "pending",
        "waiting",
        "queued",
        "stopped",
        "cancelled",
        "terminated",
        "standby",
        "lost",
        "offline",
        "drained",
        "not onboarded",
        "unavailable",
        "unknown",
        "left",
        "down",
        "off",
        "no bid",
        "not taken",
        "ended",
        "wanted",
    ),
}

STATES: dict[str, State] = {
    name: State(name, icon, colour, moving)
    for (icon, colour, moving), names in _LOOKS.items()
    for name in names
}


def state_of(name: str) -> State:
    """Return the look of the state `name`, keeping its spelling; an unknown name is grey."""
    look = STATES.get(name.lower())
    return State(name, look.icon, look.colour, look.moving) if look else State(name, "circle-dashed", "grey")
