"""Volumes that a person may see, and the deployments that mount them."""

from collections import defaultdict
from collections.abc import Collection, Sequence
from dataclasses import dataclass

from django.db.models import CharField, F, OuterRef, Q, QuerySet, Subquery, Value
from django.db.models.functions import Concat

from capabilities.models import Identity
from capabilities.people.services import list_team_ids
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal, not_found
from capabilities.services import authorize, can_see_all_deployments, get_scoped_deployment_id
from deployments.ensemble.document import deserialize_volumes
from deployments.ensemble.model import AllocationSpec, AllocationType, VolumeSpec
from deployments.ensemble.workload.model import Workload
from deployments.formats.bundle import FILES_VOLUME, MANAGED_VOLUMES
from deployments.models import Allocation
from deployments.quotas.services import load_account_limits, sum_quota_usage
from deployments.rules import states
from deployments.rules.limits import compute_resource_limits
from deployments.rules.storage_consumers import StorageConsumers
from deployments.selectors import describe_team_share_denial, visible_to
from deployments.versions.pending_work import (
    PlannedWork,
    UnplacedAllocation,
    iter_planned_work,
    iter_unplaced_allocations,
)
from node.machines.rules.resources import Resources
from node.models import Node, Volume
from node.selectors import find_onboarded_resources
from node.volumes.rules import EMPTY_CACHE_BYTES, JOB_CACHE_VOLUME

FILES = "/dms/node/volume/files"


def volumes_visible_to(identity: Identity) -> QuerySet[Volume]:
    """Return the volumes that this identity may see: its own and those of its teams, or all for an administrator.

    The team of a volume is the one with which the deployment that mounted it last is shared now. Each row has its
    name as `team`.
    """
    shared = Allocation.objects.filter(deployment__team__isnull=False, deployment__delete_wanted=False)
    named = Concat("deployment__team__organisation__name", Value("/"), "deployment__team__name")
    team = shared.filter(pk=OuterRef("last_allocation")).values_list(named)
    rows: QuerySet[Volume] = Volume.objects.annotate(team=Subquery(team, output_field=CharField()))  # type: ignore[no-redef]
    rows = rows.filter(delete_wanted=False).select_related("node", "owner")
    rows = rows.exclude(name=JOB_CACHE_VOLUME, used_bytes__lte=EMPTY_CACHE_BYTES)
    if get_scoped_deployment_id(identity):
        return rows.none()
    if can_see_all_deployments(identity):
        return rows
    of_teams = shared.filter(deployment__team__in=list_team_ids(identity)).values("pk")
    return rows.filter(Q(owner=identity) | Q(last_allocation__in=of_teams))


def list_mountable_volumes(owner: Identity) -> QuerySet[Volume]:
    """Return the volumes that the owner's deployments can mount by name."""
    volumes = Volume.objects.filter(
        owner=owner,
        deployment_name="",
        delete_wanted=False,
        disputed=False,
        incoming_at=None,
        missing_at=None,
    )
    return volumes.exclude(name__in=MANAGED_VOLUMES)


def _explain_denial(identity: Identity, volume: Volume, path: str) -> str:
    """Return why the identity may not change the volume with the behavior `path`, empty when it may."""
    if can_see_all_deployments(identity):
        return ""
    if volume.disputed:
        return "several people used it, and no administrator has said whose it is"
    if volume.owner_id == identity.pk:
        return ""
    last = Allocation.objects.select_related("deployment").filter(pk=volume.last_allocation).first()
    if last is None:
        return f"it belongs to {volume.owner}"
    # An unnamed volume is always writable, and only the node that has it lists it among the allocation's volumes.
    items = _list_mount_specs(volume, last.parsed_spec)
    if all(mount.read_only for mount in items) and (items or not volume.deployment_name):
        return f"{last.deployment.name} mounts it read-only"
    return describe_team_share_denial(identity, last.deployment, path)


def require_volume_permission(identity: Identity, volume: Volume, path: str) -> None:
    """Raise Refusal unless the share and the identity's role in the team include the behavior `path`."""
    if reason := _explain_denial(identity, volume, path):
        raise Refusal(
            "not_authorized",
            f"{identity} may not invoke {path} on the volume {volume.name}: {reason}",
            status=403,
            hint=f"an administrator decides with {DMS} volumes assign"
            if volume.disputed
            else f"ask {volume.owner} to share more, or an admin of the organisation for another role in the team",
            capability=path,
        )


def find_volume_refusal(identity: Identity, volume_id: int) -> Refusal | None:
    """Return why the identity may not work on the files of a volume, or None."""
    decision = authorize(identity, FILES)
    if not decision.allowed:
        detail = f"{identity} may not invoke {FILES}: {decision.why}"
        return Refusal("not_authorized", detail, status=403, capability=FILES)
    volume = volumes_visible_to(identity).filter(pk=volume_id).first()
    if volume is None:
        return not_found("volume", str(volume_id))
    try:
        require_volume_permission(identity, volume, FILES)
    except Refusal as refusal:
        return refusal
    return None


def map_mounting_allocations(volumes: Sequence[Volume]) -> dict[int, list[str]]:
    """Return the ids of the unfinished allocations that mount each volume, and then of those that wait to."""
    keys_by_volume: dict[int, list[str]] = {row.pk: [] for row in volumes}
    places = {(row.node_id, row.owner_id, row.name): row.pk for row in volumes}
    rows = Allocation.objects.filter(node__in={node for node, _, _ in places})
    rows = rows.filter(owner__in={owner for _, owner, _ in places if owner})
    rows = rows.exclude(status__in=states.ALLOCATION_TERMINAL).order_by("pk")
    for key, node_id, owner_id, items in rows.values_list("pk", "node_id", "owner_id", "spec__volume"):
        for name in {mount.folder for mount in deserialize_volumes(items)}:
            if place := places.get((node_id, owner_id, name)):
                keys_by_volume[place].append(key)
    # Only another site knows what its images declare, and tells which allocation had an unnamed volume last.
    last_allocations = {
        row.pk: row.last_allocation for row in volumes if row.deployment_name and row.stored_as
    }
    unfinished = set(rows.filter(pk__in=last_allocations.values()).values_list("pk", flat=True))
    for place, key in last_allocations.items():
        keys_by_volume[place] += [key] if key in unfinished else []
    for row in volumes:
        if row.name == FILES_VOLUME:
            keys_by_volume[row.pk] = list_allocations_with_uploads(row.owner_id)
        elif row.is_job_cache:
            keys_by_volume[row.pk] = sorted(row.charges)
    waiting = list(iter_unplaced_allocations({row.owner_id for row in volumes if row.owner_id}))
    for row in volumes:
        keys_by_volume[row.pk] += [pending.key for pending in waiting if _will_mount(pending, row)]
    return keys_by_volume


def collect_volume_references(
    volumes: Sequence[Volume], identity: Identity | None
) -> dict[int, StorageConsumers]:
    """Return what mounts each volume, now or later, as far as `identity` may see it. Without one, all are counted."""
    keys_by_volume, later = map_mounting_allocations(volumes), map_planned_mounts(volumes)
    stopped = map_stopped_deployments(volumes)
    wanted = {_parse_deployment_id(key) for keys in keys_by_volume.values() for key in keys}.union(
        *stopped.values()
    )
    seen = dict(visible_to(identity).filter(pk__in=wanted).values_list("pk", "name")) if identity else {}
    whole = identity is not None and any(later.values()) and can_see_all_deployments(identity)
    users = {}
    for pk, keys in keys_by_volume.items():
        shown = [key for key in keys if _parse_deployment_id(key) in seen]
        names = {key: seen[_parse_deployment_id(key)] for key in shown}
        coming = [work for work in later[pk] if work.by.pk not in map(_parse_deployment_id, keys)]
        visible_later = [
            str(work) for work in coming if whole or (identity and work.by.owner_id == identity.pk)
        ]
        hidden = len(keys) - len(shown) + len(coming) - len(visible_later)
        visible_stopped = {
            key: name for key, name in stopped[pk].items() if key in seen and name not in names.values()
        }
        users[pk] = StorageConsumers(
            allocations=shown, later=visible_later, others=hidden, deployments=names, stopped=visible_stopped
        )
    return users


def map_stopped_deployments(volumes: Sequence[Volume]) -> dict[int, dict[str, str]]:
    """Return the deployments whose ended service or stopped job would mount each volume again: their names by id.

    Of the deployments with one name, only the newest counts, because it has replaced the others.
    """
    instances = Allocation.objects.filter(
        Q(type=AllocationType.SERVICE) | Q(deployment__desired=states.Desired.STOP),
        owner__in={volume.owner_id for volume in volumes},
        node__in={volume.node_id for volume in volumes},
        current=True,
        status__in=states.ALLOCATION_TERMINAL,
        deployment__delete_wanted=False,
        deployment__asleep_at=None,  # paused work counts as planned
        deployment__off_hours_at=None,
    )
    places = {(volume.node_id, volume.owner_id, volume.name): volume.pk for volume in volumes}
    # The instances on another site do not list their unnamed volumes.
    unnamed = defaultdict[str, list[int]](list)
    for volume in volumes:
        if volume.deployment_name:
            unnamed[volume.last_allocation].append(volume.pk)
    newest: dict[int, dict[str, str]] = {volume.pk: {} for volume in volumes}
    for key, node_id, owner_id, mounts, name in instances.order_by("deployment__created_at").values_list(
        "pk", "node_id", "owner_id", "spec__volume", "deployment__name"
    ):
        named = (places.get((node_id, owner_id, mount.folder)) for mount in deserialize_volumes(mounts))
        for volume_id in (*filter(None, named), *unnamed[key]):
            newest[volume_id][name] = _parse_deployment_id(key)
    return {pk: {key: name for name, key in keys.items()} for pk, keys in newest.items()}


def map_planned_mounts(volumes: Sequence[Volume]) -> dict[int, list[PlannedWork]]:
    """Return the work that will mount each volume later. Of several with one name, it takes the one used last."""
    named: dict[tuple[int, str], dict[str, PlannedWork]] = {}
    for work in iter_planned_work({row.owner_id for row in volumes if row.owner_id}):
        for spec in work.ensemble.allocations.values():
            uploads = [FILES_VOLUME] if spec.workload.bundles else []
            for name in (*(mount.src for mount in spec.volumes), *uploads):
                named.setdefault((work.by.owner_id, name), {})[work.by.pk] = work
    work_by_volume: dict[int, list[PlannedWork]] = {row.pk: [] for row in volumes}
    if named:
        rows = Volume.objects.filter(owner__in={key[0] for key in named}, name__in={key[1] for key in named})
        rows = rows.filter(delete_wanted=False, incoming_at=None).order_by(
            F("mounted_at").asc(nulls_first=True)
        )
        last = {(owner, name): pk for owner, name, pk in rows.values_list("owner", "name", "pk")}
        work_by_volume |= {
            pk: list(named[key].values()) for key, pk in last.items() if key in named and pk in work_by_volume
        }
        # Nobody knows on which node the uploads will be needed.
        work_by_volume |= {
            row.pk: list(named.get((row.owner_id or 0, row.name), {}).values())
            for row in volumes
            if row.name == FILES_VOLUME
        }
    return work_by_volume


def _parse_deployment_id(allocation_id: str) -> str:
    return allocation_id.partition("_")[0]


def _will_mount(pending: UnplacedAllocation, volume: Volume) -> bool:
    if pending.owner_id != volume.owner_id:
        return False
    if volume.name == FILES_VOLUME:
        return bool(pending.spec.workload.bundles)
    declares = pending.deployment_name == volume.deployment_name and pending.key.endswith(
        f".{volume.allocation_name}"
    )
    return pending.can_run_on(volume.node) and (declares or bool(_list_mount_specs(volume, pending.spec)))


def _list_mount_specs(volume: Volume, spec: AllocationSpec) -> list[VolumeSpec]:
    return [mount for mount in spec.volumes if mount.folder == volume.name]


def list_allocations_with_uploads(owner_id: int | None) -> list[str]:
    """Return the ids of the owner's unfinished allocations that have uploaded files, or copies of their results."""
    rows = Allocation.objects.filter(owner=owner_id).exclude(status__in=states.ALLOCATION_TERMINAL)
    params_by_key = rows.order_by("pk").values_list("pk", "spec__execution__params")
    copied = set(rows.filter(results_versions__isnull=False).values_list("pk", flat=True))
    return [key for key, params in params_by_key if key in copied or Workload.from_params(params).bundles]


@dataclass(frozen=True, slots=True)
class AllocationMount:
    """A volume as an unfinished allocation mounts it: where, and what the allocation has written to its volumes."""

    allocation_id: str
    deployment_id: str
    deployment_name: str
    waits: bool
    destination: str
    read_only: bool
    written_bytes: int
    limit_bytes: int


def list_volume_mounts(volume: Volume, keys: Collection[str]) -> list[AllocationMount]:
    """Return how the allocations with these ids mount a volume, or will if they wait for a place."""
    # An allocation that waits for a new place has the id of its ended instance.
    rows = (
        Allocation.objects.filter(pk__in=keys).exclude(status__in=states.ALLOCATION_TERMINAL).order_by("pk")
    )
    placed = rows.select_related("deployment").only("name", "spec", "deployment__name")
    waiting = [
        pending for pending in iter_unplaced_allocations([volume.owner_id or 0]) if pending.key in keys
    ]
    users = [(row.pk, row.deployment_id, row.deployment.name, row.parsed_spec, False) for row in placed]
    users += [
        (pending.key, pending.deployment_id, pending.deployment_name, pending.spec, True)
        for pending in waiting
    ]
    declared = [VolumeSpec("local", volume.destination)] if volume.deployment_name else []
    return [
        AllocationMount(
            key,
            deployment_id,
            deployment_name,
            waits,
            mount.mount_destination or f"/{mount.name}",
            mount.read_only,
            max(0, volume.charges.get(key, 0)),
            _compute_disk_limit(spec, volume.node),
        )
        for key, deployment_id, deployment_name, spec, waits in users
        for mount in _list_mount_specs(volume, spec) or declared
    ]


def _compute_disk_limit(spec: AllocationSpec, node: Node) -> int:
    """Return how much an allocation may write; 0 if that is the whole offer of a node of another site."""
    reserved = Resources(disk_bytes=spec.resources.disk_bytes)
    disk = {"disk": spec.resources.details.get("disk", {})}
    return compute_resource_limits(disk, reserved, find_onboarded_resources(node) or reserved).disk_bytes


def load_disk_quota(owner: Identity | None) -> tuple[int, int | None]:
    """Return how many bytes of disk the owner's deployments and volumes use, and the owner's limit if there is one."""
    if owner is None:
        return 0, None
    limit = load_account_limits(owner)[0].disk_bytes
    return sum_quota_usage([owner])[owner.pk].disk_bytes, None if limit is None or limit < 0 else limit
