"""Refuses work whose `external` volume does not exist. An empty one in its place would look like lost data."""

from capabilities.models import Identity
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.ensemble.model import EXTERNAL_VOLUMES, Ensemble
from deployments.ensemble.problems import find_close_match
from deployments.volumes.descriptions import list_existing_volume_names


def require_external_volumes(owner: Identity, ensemble: Ensemble) -> None:
    """Raise Refusal if the ensemble mounts an external volume that its owner does not have."""
    if not (missing := list_missing_external_volumes(owner, ensemble)):
        return
    name = missing[0]
    hint = f"create it with {DMS} volumes create {name}, or remove `external`"
    if similar := find_close_match(name, list_existing_volume_names(owner)):
        hint = f"did you mean {similar}? Otherwise {hint}"
    raise Refusal(
        "external_volume_missing", f"the external volume {name} does not exist", status=409, hint=hint
    )


def list_missing_external_volumes(owner: Identity, ensemble: Ensemble) -> list[str]:
    """Return the names of the external volumes that the ensemble mounts, and that its owner does not have."""
    external = set(ensemble.metadata.get(EXTERNAL_VOLUMES, "").split())
    mounts = (volume for spec in ensemble.allocations.values() for volume in spec.volumes)
    if not (mounted := [volume for volume in mounts if volume.src in external]):
        return []
    existing = list_existing_volume_names(owner)
    return sorted({volume.src for volume in mounted if existing.isdisjoint((volume.src, *volume.formerly))})
