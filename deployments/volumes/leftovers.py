"""The volumes of a deployment that is deleted with them, and why some of them stay."""

from collections.abc import Collection
from dataclasses import dataclass

from django.db.models import Q, QuerySet

from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from deployments.ensemble.document import deserialize_volumes
from deployments.ensemble.model import EXTERNAL_VOLUMES
from deployments.models import START_REQUESTED, Allocation, Deployment, Schedule
from deployments.rules import states
from deployments.selectors import visible_to
from deployments.versions.pending_work import PlannedWork
from deployments.versions.selectors import load_version_ensemble
from deployments.volumes.removal import delete_volume
from deployments.volumes.selectors import (
    map_mounting_allocations,
    map_planned_mounts,
    require_volume_permission,
)
from deployments.volumes.site_selectors import resolve_volume_name
from node.models import Volume

DELETE = "/dms/node/volume/delete"


@dataclass(frozen=True, slots=True)
class LeftoverVolume:
    """A volume of a deployment. `spared` says why it stays; it is empty if the volume goes."""

    volume: Volume
    spared: str = ""


def list_leftover_volumes(
    deployment: Deployment, deleted_ids: Collection[str], caller: Identity
) -> list[LeftoverVolume]:
    """Return the volumes that the deployments `deleted_ids` have mounted in any version, on any node."""
    # A move that has failed leaves instances which never ran. A volume at its target is somebody's copy.
    instances = Allocation.objects.filter(deployment__in=deleted_ids)
    mounted = _map_mounting_deployments(instances.filter(START_REQUESTED | Q(current=True)))
    names = Deployment.objects.filter(pk__in=deleted_ids).values("name")
    candidates = Volume.objects.filter(owner=deployment.owner, delete_wanted=False).select_related(
        "node", "owner"
    )
    candidates = candidates.filter(Q(name__in={name for _, name in mounted}) | Q(deployment_name__in=names))
    rows = [
        row
        for row in candidates.order_by("name", "pk")
        if row.deployment_name or _get_volume_key(row) in mounted
    ]
    external = load_version_ensemble(deployment.version_id).metadata.get(EXTERNAL_VOLUMES, "").split()
    # A stopped deployment holds its volumes, as a stopped container does. Former ones of the same name do not.
    former = Q(deployment__name=deployment.name, deployment__status__in=states.TERMINAL)
    others = Allocation.objects.filter(owner=deployment.owner, current=True, deployment__delete_wanted=False)
    others = (
        others.exclude(deployment__in=deleted_ids)
        .exclude(former)
        .filter(node__in={row.node_id for row in rows})
    )
    later = map_planned_mounts(rows)
    held, waiting, folders = (
        _map_mounting_deployments(others),
        map_mounting_allocations(rows),
        _map_project_folders(deleted_ids),
    )

    def explain_spared(row: Volume) -> str:
        users = held.get(_get_volume_key(row), set()) | {key.partition("_")[0] for key in waiting[row.pk]}
        if row.name in external:
            return "it is external"
        if folder := folders.get(row.name):
            return f"it has what was written to the folder {folder} of the project"
        if users := users - set(deleted_ids):
            seen = visible_to(caller).filter(pk__in=users).order_by("name").first()
            return f"{f'{seen.name} ({seen.pk[:8]})' if seen else 'another deployment'} uses it"
        if any(not _is_deleted_with(work, deleted_ids) for work in later[row.pk]):
            return "a schedule, an array or an update will mount it"
        try:
            require_volume_permission(caller, row, DELETE)
        except Refusal as refusal:
            return refusal.detail
        return ""

    return [LeftoverVolume(row, explain_spared(row)) for row in rows]


def delete_leftover_volume(leftover: LeftoverVolume, caller: Identity) -> LeftoverVolume:
    """Delete a volume unless it is spared. Return what has become of it."""
    try:
        if not leftover.spared:
            delete_volume(leftover.volume, caller)
    except Refusal as refusal:
        return LeftoverVolume(leftover.volume, refusal.detail)
    return leftover


def _is_deleted_with(work: PlannedWork, deleted_ids: Collection[str]) -> bool:
    return (work.by.service_id if isinstance(work.by, Schedule) else work.by.pk) in deleted_ids


def _map_project_folders(deleted_ids: Collection[str]) -> dict[str, str]:
    """Return the folders of compose projects to which these deployments have written, by the names of their volumes.

    Compose never deletes such a folder, and here the volume has the only copy.
    """
    versions = (
        Allocation.objects.filter(deployment__in=deleted_ids).order_by().values_list("version", flat=True)
    )
    specs = (spec for key in versions.distinct() for spec in load_version_ensemble(key).allocations.values())
    return {
        mount.src: mount.stands_for
        for spec in specs
        for mount in spec.volumes
        if mount.stands_for and not mount.read_only
    }


def _get_volume_key(volume: Volume) -> tuple[str, str]:
    return str(volume.node_id), volume.name


def _map_mounting_deployments(rows: QuerySet[Allocation]) -> dict[tuple[str, str], set[str]]:
    """Return the deployments of these instances by the node and the name of each volume that they mount."""
    deployments: dict[tuple[str, str], set[str]] = {}
    for key, node_id, documents in rows.values_list("deployment_id", "node_id", "spec__volume").iterator():
        for name in filter(None, map(resolve_volume_name, deserialize_volumes(documents))):
            deployments.setdefault((str(node_id), name), set()).add(key)
    return deployments
