"""The state machines of deployments and allocations, as data.

Deployment
    Preparing     the site asks for bids and chooses among them
    Committing    nodes commit resources and ports
    Provisioning  allocations start, one level of depends_on after the other; again when one ends before it is up
    Running       all allocations have started, and none keeps ending
    Updating      lost ensemble nodes, or those that start again, are being placed
    ShuttingDown  allocations are being stopped; followed by Completed, or by Failed if a failure is the cause
    Completed     ended without a failure (terminal until somebody starts it again)
    Failed        ended with a failure, which the reason names (likewise)

Allocation
    pending -> running -> completed | failed | stopped | terminated; pending may also end directly.
    running -> pending, and pending -> pending: another attempt was requested, and starts after its pause.
    completed, failed, stopped or terminated -> pending: somebody started it again.
    standby: the allocation waits to replace another one.
"""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType

PREPARING = "Preparing"
COMMITTING = "Committing"
PROVISIONING = "Provisioning"
RUNNING = "Running"
UPDATING = "Updating"
SHUTTING_DOWN = "ShuttingDown"
COMPLETED = "Completed"
FAILED = "Failed"

TERMINAL = frozenset({COMPLETED, FAILED})
# Where an ended deployment continues when it is started again; that depends on how much of it has a place.
_AGAIN = frozenset({PREPARING, PROVISIONING, RUNNING, UPDATING})

ARROWS: Mapping[str, frozenset[str]] = MappingProxyType(
    {
        PREPARING: frozenset({COMMITTING, SHUTTING_DOWN, FAILED}),
        COMMITTING: frozenset({PROVISIONING, PREPARING, SHUTTING_DOWN, FAILED}),
        PROVISIONING: frozenset({RUNNING, UPDATING, PREPARING, SHUTTING_DOWN, COMPLETED, FAILED}),
        RUNNING: frozenset({PROVISIONING, UPDATING, SHUTTING_DOWN, COMPLETED, FAILED}),
        UPDATING: frozenset({RUNNING, SHUTTING_DOWN, FAILED}),
        SHUTTING_DOWN: frozenset({COMPLETED, FAILED}),
        COMPLETED: _AGAIN,
        FAILED: _AGAIN,
    }
)
UNFINISHED = frozenset(ARROWS) - TERMINAL
# In these states an ensemble node may still lack a place.
PLACING = frozenset({PREPARING, COMMITTING, UPDATING})
# The states in which a deployment may have a reason.
WITH_REASON = frozenset(ARROWS) - {COMPLETED}
BEFORE_RUNNING = frozenset({PREPARING, COMMITTING, PROVISIONING})

ALLOCATION_ARROWS: Mapping[str, frozenset[str]] = MappingProxyType(
    {
        "pending": frozenset({"running", "failed", "terminated", "completed"}),
        "running": frozenset({"pending", "completed", "failed", "stopped", "terminated"}),
        "standby": frozenset({"pending", "terminated"}),
        "stopped": frozenset({"pending", "terminated"}),
        "completed": frozenset({"pending"}),
        "failed": frozenset({"pending"}),
        "terminated": frozenset({"pending"}),
    }
)
ALLOCATION_TERMINAL = frozenset({"completed", "failed", "terminated", "stopped"})


def legal(source: str, target: str) -> bool:
    """Return whether a deployment may change from `source` to `target`."""
    return target in ARROWS.get(source, frozenset())
