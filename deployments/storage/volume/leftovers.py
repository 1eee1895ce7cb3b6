"""The volumes of a deployment that is deleted with them, and why some of them stay."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass

from django.db.models import Q, QuerySet

from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from deployments.lifecycle.version.selectors import ensemble_in
from deployments.models import BEGUN, Allocation, Deployment, Schedule
from deployments.rules import states
from deployments.selectors import visible_to
from deployments.spec.ensemble.document import volumes_of
from deployments.spec.ensemble.model import EXTERNAL_VOLUMES
from deployments.storage.volume.remote.selectors import name_of
from deployments.storage.volume.removal import volume_delete
from deployments.storage.volume.selectors import demand_on_volume, mounted_by, planned_for
from deployments.waiting import Planned
from node.models import Volume

DELETE = "/dms/node/volume/delete"


@dataclass(frozen=True, slots=True)
class Leftover:
    """A volume of a deployment. `spared` says why it stays; it is empty if the volume goes."""

    volume: Volume
    spared: str = ""


def leftovers_of(deployment: Deployment, going: Collection[str], asker: Identity) -> list[Leftover]:
    """Return the volumes that the deployments `going` have mounted in any version, on any node."""
    # A move that has failed leaves instances which never ran. A volume at its target is somebody's copy.
    instances = Allocation.objects.filter(deployment__in=going)
    mounted = _mounts(instances.filter(BEGUN | Q(current=True)))
    names = Deployment.objects.filter(pk__in=going).values("name")
    found = Volume.objects.filter(owner=deployment.owner, delete_wanted=False).select_related("node", "owner")
    found = found.filter(Q(name__in={name for _, name in mounted}) | Q(deployment_name__in=names))
    rows = [row for row in found.order_by("name", "pk") if row.deployment_name or _place(row) in mounted]
    external = ensemble_in(deployment.version_id).metadata.get(EXTERNAL_VOLUMES, "").split()
    # A stopped deployment holds its volumes, as a stopped container does. Former ones of the same name do not.
    former = Q(deployment__name=deployment.name, deployment__status__in=states.TERMINAL)
    others = Allocation.objects.filter(owner=deployment.owner, current=True, deployment__delete_wanted=False)
    others = (
        others.exclude(deployment__in=going).exclude(former).filter(node__in={row.node_id for row in rows})
    )
    later = planned_for(rows)
    held, waiting, folders = _mounts(others), mounted_by(rows), _folders(going)

    def why(row: Volume) -> str:
        users = held.get(_place(row), set()) | {key.partition("_")[0] for key in waiting[row.pk]}
        if row.name in external:
            return "it is external"
        if folder := folders.get(row.name):
            return f"it has what was written to the folder {folder} of the project"
        if users := users - set(going):
            seen = visible_to(asker).filter(pk__in=users).order_by("name").first()
            return f"{f'{seen.name} ({seen.pk[:8]})' if seen else 'another deployment'} uses it"
        if any(not _goes_with(one, going) for one in later[row.pk]):
            return "a schedule, an array or an update will mount it"
        try:
            demand_on_volume(asker, row, DELETE)
        except Refusal as refusal:
            return refusal.detail
        return ""

    return [Leftover(row, why(row)) for row in rows]


def leftover_delete(one: Leftover, asker: Identity) -> Leftover:
    """Delete a volume unless it is spared. Return what has become of it."""
    try:
        if not one.spared:
            volume_delete(one.volume, asker)
    except Refusal as refusal:
        return Leftover(one.volume, refusal.detail)
    return one


def _goes_with(one: Planned, going: Collection[str]) -> bool:
    return (one.by.service_id if isinstance(one.by, Schedule) else one.by.pk) in going


def _folders(going: Collection[str]) -> dict[str, str]:
    """Return the folders of compose projects to which these deployments have written, by the names of their volumes.

    Compose never deletes such a folder, and here the volume has the only copy.
    """
    versions = Allocation.objects.filter(deployment__in=going).order_by().values_list("version", flat=True)
    specs = (spec for key in versions.distinct() for spec in ensemble_in(key).allocations.values())
    return {
        one.src: one.stands_for
        for spec in specs
        for one in spec.volumes
        if one.stands_for and not one.read_only
    }


def _place(volume: Volume) -> tuple[str, str]:
    return str(volume.node_id), volume.name


def _mounts(rows: QuerySet[Allocation]) -> dict[tuple[str, str], set[str]]:
    """Return the deployments of these instances by the node and the name of each volume that they mount."""
    found: dict[tuple[str, str], set[str]] = {}
    for key, node_id, listed in rows.values_list("deployment_id", "node_id", "spec__volume").iterator():
        for name in filter(None, map(name_of, volumes_of(listed))):
            found.setdefault((str(node_id), name), set()).add(key)
    return found
