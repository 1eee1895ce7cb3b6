"""The outcomes of a deployment that has ended: completed, stopped, cancelled, failed, unconfirmed."""

from enum import StrEnum
from typing import Literal

from deployments.rules import states


class Outcome(StrEnum):
    """How a deployment has ended."""

    COMPLETED = "completed"  # all allocations ended by themselves, without a failure
    STOPPED = "stopped"  # somebody stopped it after it had started completely
    CANCELLED = "cancelled"  # somebody stopped it earlier
    FAILED = "failed"
    UNCONFIRMED = "unconfirmed"  # somebody stopped it, but a site or node that runs some of it is unreachable


def derive_outcome(status: str, *, stopped: bool, ran: bool, unconfirmed: bool) -> Outcome | Literal[""]:
    """Return the outcome of a deployment with this status, empty if it has not ended.

    `stopped`: somebody requested its end; `ran`: all its allocations had started.
    """
    if status not in states.TERMINAL:
        return ""
    if status == states.FAILED:
        return Outcome.FAILED
    if not stopped:
        return Outcome.COMPLETED
    if unconfirmed:
        return Outcome.UNCONFIRMED
    return Outcome.STOPPED if ran else Outcome.CANCELLED
