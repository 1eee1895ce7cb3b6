"""The labels of an ensemble's graph: the worst state at a vertex."""

from collections.abc import Sequence
from typing import Protocol

# An ensemble node shows the most important state of its allocations: the first one in this list.
STATES_BY_SEVERITY = (
    "failed",
    "node lost",
    "unhealthy",
    "restarting",
    "stopped",
    "terminated",
    "pending",
    "starting",
)


class AllocationStateSource(Protocol):
    """The members of an allocation that its state depends on."""

    status: str
    health: str

    @property
    def restart_why(self) -> str:
        """Why it is being restarted; empty if it is not."""
        ...

    @property
    def standing(self) -> str:
        """The status, or `node lost` or `standby`."""
        ...


def label_allocation_state(row: AllocationStateSource, *, gone: bool = False) -> str:
    """Return the state of an allocation in one word; `gone`: its site is silent."""
    if row.restart_why:
        return "restarting"
    if row.status != "running":
        return row.standing
    return "node lost" if gone else row.health if row.health in ("unhealthy", "starting") else row.standing


def pick_worst_state(states: Sequence[str]) -> str:
    """Return the state of an ensemble node from those of its allocations."""
    return next(
        (state for state in STATES_BY_SEVERITY if state in states), states[0] if states else "waiting"
    )


def derive_ensemble_node_state(rows: Sequence[AllocationStateSource]) -> str:
    """Return the state of an ensemble node with these allocations."""
    return pick_worst_state([label_allocation_state(row) for row in rows])
