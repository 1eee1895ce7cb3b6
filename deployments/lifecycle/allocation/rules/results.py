"""Decides whether a job continues with its results, and how much its machine does for that."""

from __future__ import annotations

from typing import Final

from deployments.rules.failures import Cause
from deployments.rules.states import AllocationStatus

# The program's own failures. Its results may be what caused them, so it gets them again only on request.
PROGRAM_FAILURES: Final = frozenset({Cause.EXIT_CODE, Cause.UNHEALTHY})


def starts_empty(status: str, cause: str, resume: bool | None) -> bool:
    """Return whether a person's start of a job begins without its results. `resume` is their explicit choice."""
    if resume is not None:
        return not resume
    program_failed = status == AllocationStatus.FAILED and cause in PROGRAM_FAILURES
    return program_failed or status == AllocationStatus.COMPLETED
