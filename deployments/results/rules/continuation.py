"""Decides whether a job continues with its results."""

from deployments.rules.states import AllocationStatus


def starts_empty(status: str, resume: bool | None) -> bool:
    """Return whether a person's start of a job begins without its results. `resume` is their explicit choice."""
    if resume is not None:
        return not resume
    return status == AllocationStatus.COMPLETED
