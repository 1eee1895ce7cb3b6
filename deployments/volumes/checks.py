"""Refuses volumes that cannot be mounted: a missing `external` one, or one that needs a driver or a share.

Earlier releases put a local volume in the place of one that needs a driver or a share. Work that has such a volume
keeps it, because its data is there.
"""

from collections.abc import Iterable, Iterator

from capabilities.models import Identity
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.ensemble.model import EXTERNAL_VOLUMES, NETWORK_VOLUMES, Ensemble
from deployments.ensemble.problems import find_close_match
from deployments.models import Deployment
from deployments.rules.host_paths import MOUNT_SHARE_ON_HOST
from deployments.versions.selectors import find_readable_ensemble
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


def require_no_new_network_shares(ensemble: Ensemble, earlier: Iterable[Ensemble] = ()) -> None:
    """Raise Refusal if the ensemble mounts a network share, unless one of its `earlier` versions has that volume."""
    shares = set(ensemble.metadata.get(NETWORK_VOLUMES, "").split()) & _list_volume_names(ensemble)
    if not shares:
        return
    for version in earlier:
        shares -= _list_volume_names(version)
        if not shares:
            return
    raise Refusal(
        "network_volume",
        f"volume {', '.join(sorted(shares))}: no machine mounts the share that `driver` or `driver_opts` asks for",
        status=422,
        hint=MOUNT_SHARE_ON_HOST,
    )


def read_versions(deployments: Iterable[Deployment]) -> Iterator[Ensemble]:
    """Yield the stored versions of the deployments, the newest first. Nothing is read until one is needed."""
    for deployment in deployments:
        for version_id in deployment.versions.order_by("-number").values_list("pk", flat=True):
            if ensemble := find_readable_ensemble(version_id):
                yield ensemble


def _list_volume_names(ensemble: Ensemble) -> set[str]:
    volumes = (volume for spec in ensemble.allocations.values() for volume in spec.volumes)
    return {name for volume in volumes for name in (volume.src, *volume.formerly)}
