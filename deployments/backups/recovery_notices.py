"""Tells an owner what keeps `failure_recovery: restore` from working: beforehand, and when the machine is lost."""

from collections.abc import Collection, Iterator
from datetime import datetime

from capabilities.rules.product import DMS
from capabilities.rules.statements import Statement
from deployments.backups.recovery_selectors import explain_blocked_recovery, find_newest_backup, is_node_gone
from deployments.backups.selectors import find_excluding_service
from deployments.backups.statements import RecoveryBlocked, VolumesOnOtherSite
from deployments.ensemble.model import Ensemble
from deployments.ensemble.problems import Problem, join_field_path
from deployments.models import Deployment, VolumeBackup
from deployments.rules.events import EventKind
from deployments.rules.host_paths import is_engine_socket
from deployments.services.timeline import build_deployment_path, is_on_timeline, record_timeline_event
from deployments.statements.groups import format_group_names
from deployments.volumes.homes import VolumeHomes, locate_volume_homes
from deployments.volumes.site_selectors import resolve_volume_name
from node.backups.selectors import find_backup_repository
from node.notices.rules.kinds import Kind
from node.notices.services import notify_person


def _load_restorable_homes(
    deployment: Deployment, ensemble: Ensemble, nodes: Collection[str]
) -> list[VolumeHomes]:
    """Return the places of those of the ensemble nodes that have `failure_recovery: restore`."""
    if not (names := [name for name in nodes if ensemble.nodes[name].restores]):
        return []
    places = locate_volume_homes(
        deployment.owner, ensemble, deployment.name, deployment.pk, deployment.predecessors
    )
    return [places[name].filter_existing() for name in names]


def list_recovery_warnings(deployment: Deployment, ensemble: Ensemble) -> list[Problem]:
    """Return why ensemble nodes would not come back with their data, or only with old data."""
    return [
        Problem(
            join_field_path(join_field_path("nodes", homes.spec.name), "failure_recovery"), 0, 0, text, hint
        )
        for homes in _load_restorable_homes(deployment, ensemble, ensemble.nodes)
        for text, hint in (*_iter_backup_warnings(homes), *_iter_host_path_warnings(ensemble, homes))
    ]


def _iter_backup_warnings(homes: VolumeHomes) -> Iterator[tuple[str, str]]:
    group = format_group_names([homes.spec.name])
    waits, home = f"{group} would wait for its lost machine", homes.home
    if (backups := find_backup_repository()) is None:
        hint = f"an administrator sets them up: {DMS} site backups set ADDRESS"
        yield f"{waits}: this site has no backups set up", hint
        return
    if not backups.schedule:
        text = f"the volumes of {group} have no backup schedule, so their newest backup may be very old"
        yield text, f"an administrator sets one: {DMS} site backups set --schedule CRON"
    if home and home.site:
        yield f"{waits}: {VolumesOnOtherSite()}", f"{DMS} deployments move takes it to one"
    for volume in homes.list_copies_on(home.peer_id) if home and not home.site else ():
        save = f"{DMS} volumes backup {volume.name} makes one"
        if find_excluding_service(volume):
            continue
        if VolumeBackup.objects.filter(volume=volume, left_out=True).exists():
            yield f"the volume {volume.name} has no backup schedule, because its owner leaves it out", save
        if find_newest_backup(volume) is None:
            yield f"{waits}: the volume {volume.name} has no backup yet", save


def _iter_host_path_warnings(ensemble: Ensemble, homes: VolumeHomes) -> Iterator[tuple[str, str]]:
    for name in homes.spec.allocations:
        for mount in ensemble.allocations[name].volumes:
            if not (mount.read_only or resolve_volume_name(mount) or is_engine_socket(mount.src)):
                text = f"{name} writes to {mount.src}, which is a path of its machine and has no backup"
                yield text, "use a volume, unless all machines share that path"


def notify_blocked_recovery(
    deployment: Deployment, ensemble: Ensemble, nodes: Collection[str], now: datetime
) -> None:
    """Say why those of these unplaced ensemble nodes wait for a lost machine. Each cause is one line for each loss."""
    for homes in _load_restorable_homes(deployment, ensemble, nodes):
        if (home := homes.home) is None:
            continue
        node, since = homes.spec.name, home.lost_at or home.left_at
        reason: Statement | None = None
        if home.site:
            lost = deployment.parts.filter(site=home.site).values_list("lost_at", flat=True)
            since, reason = since or lost.first(), VolumesOnOtherSite()
        elif is_node_gone(home, now):
            reason = explain_blocked_recovery(
                deployment.pk, node, home, homes.list_copies_on(home.peer_id), now
            )
        if reason is None or since is None:
            continue
        event = RecoveryBlocked(node, home.name, reason)
        if is_on_timeline(deployment, event, since=since):
            continue
        record_timeline_event(deployment, EventKind.RECOVERY, event)
        # The cause may quote the repository, and a notice leaves the site.
        notify_person(
            deployment.owner,
            Kind.FAILED,
            key=f"stranded:{deployment.pk}:{node}:{since.timestamp()}",
            title=f"{deployment.name} waits for its lost machine",
            text=f"{home.name} is lost, and no backup can take the place of its volumes now. Its page says why.",
            path=build_deployment_path(deployment.pk),
        )
