"""The paths of a provider's behaviors for one ensemble."""

from __future__ import annotations


def ensemble_path(ensemble_id: str) -> str:
    """Return the capability that includes everything about one ensemble."""
    return f"/dms/ensemble/{ensemble_id}"


def path_at(deployment_id: str, what: str) -> str:
    """Return the path of a provider's behavior for allocations of an ensemble; `what` is logs, stats, exec, ..."""
    return f"{ensemble_path(deployment_id)}/allocation/{what}"
