"""The paths of a provider's behaviors."""

from typing import Final

PART: Final = "/dms/deployment/part"


def build_ensemble_path(ensemble_id: str) -> str:
    """Return the capability that includes everything about one ensemble."""
    return f"/dms/ensemble/{ensemble_id}"


def build_allocation_path(deployment_id: str, action: str) -> str:
    """Return the path of a provider's behavior for allocations of an ensemble; `action` is logs, stats, exec, ..."""
    return f"{build_ensemble_path(deployment_id)}/allocation/{action}"
