"""Tells an owner what keeps `failure_recovery: restore` from working: beforehand, and when the machine is lost."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from datetime import datetime
from typing import Final

from capabilities.rules.product import DMS
from deployments.models import Deployment, VolumeBackup
from deployments.rules.events import EventKind
from deployments.rules.host_paths import means_engine
from deployments.services.timeline import page_of, record
from deployments.spec.ensemble.model import Ensemble
from deployments.spec.ensemble.problems import Problem, join
from deployments.storage.backup.selectors import left_out_by_service
from deployments.storage.recovery.selectors import is_gone, newest_backup, why_stranded
from deployments.storage.volume.places import VolumeHomes, places_of
from deployments.storage.volume.remote.selectors import name_of
from node.backup.selectors import find_backup_repository
from node.notice.rules.kinds import Kind
from node.notice.services import notify_person

OTHER_SITE: Final = "a backup takes the place of a volume only if that is on a machine of this site"


def _places(deployment: Deployment, ensemble: Ensemble, nodes: Collection[str]) -> list[VolumeHomes]:
    """Return the places of those of the ensemble nodes that have `failure_recovery: restore`."""
    if not (names := [name for name in nodes if ensemble.nodes[name].restores]):
        return []
    places = places_of(deployment.owner, ensemble, deployment.name, deployment.pk, deployment.predecessors)
    return [places[name].existing() for name in names]


def recovery_warnings(deployment: Deployment, ensemble: Ensemble) -> list[Problem]:
    """Return why ensemble nodes would not come back with their data, or only with old data."""
    return [
        Problem(join(join("nodes", place.spec.name), "failure_recovery"), 0, 0, text, hint)
        for place in _places(deployment, ensemble, ensemble.nodes)
        for text, hint in (*_of_backups(place), *_of_host_paths(ensemble, place))
    ]


def _of_backups(place: VolumeHomes) -> Iterator[tuple[str, str]]:
    waits, home = f"{place.spec.name} would wait for its lost machine", place.home
    if (backups := find_backup_repository()) is None:
        hint = f"an administrator sets them up: {DMS} backups set ADDRESS"
        yield f"{waits}: this site has no backups set up", hint
        return
    if not backups.schedule:
        text = f"the volumes of {place.spec.name} have no backup schedule, so their newest backup may be very old"
        yield text, f"an administrator sets one: {DMS} backups set --schedule CRON"
    if home and home.site:
        yield f"{waits}: {OTHER_SITE}", f"{DMS} move takes it to one"
    for volume in place.on(home.peer_id) if home and not home.site else ():
        save = f"{DMS} volume backup {volume.name} makes one"
        if left_out_by_service(volume):
            continue
        if VolumeBackup.objects.filter(volume=volume, left_out=True).exists():
            yield f"the volume {volume.name} has no backup schedule, because its owner leaves it out", save
        if newest_backup(volume) is None:
            yield f"{waits}: the volume {volume.name} has no backup yet", save


def _of_host_paths(ensemble: Ensemble, place: VolumeHomes) -> Iterator[tuple[str, str]]:
    for name in place.spec.allocations:
        for mount in ensemble.allocations[name].volumes:
            if not (mount.read_only or name_of(mount) or means_engine(mount.src)):
                text = f"{name} writes to {mount.src}, which is a path of its machine and has no backup"
                yield text, "use a volume, unless all machines share that path"


def stranded_tell(deployment: Deployment, ensemble: Ensemble, nodes: Collection[str], now: datetime) -> None:
    """Say why those of these unplaced ensemble nodes wait for a lost machine. Each cause is one line for each loss."""
    for place in _places(deployment, ensemble, nodes):
        if (home := place.home) is None:
            continue
        node, since, why = place.spec.name, home.lost_at or home.left_at, ""
        if home.site:
            lost = deployment.parts.filter(site=home.site).values_list("lost_at", flat=True)
            since, why = since or lost.first(), OTHER_SITE
        elif is_gone(home, now):
            why = why_stranded(deployment.pk, node, home, place.on(home.peer_id), now)
        text = f"{node} waits for {home.name}, which has its volumes: {why}"[:1000]
        if not (why and since) or deployment.events.filter(text=text, at__gte=since).exists():
            continue
        record(deployment, EventKind.RECOVERY, text)
        # The cause may quote the repository, and a notice leaves the site.
        notify_person(
            deployment.owner,
            Kind.FAILED,
            key=f"stranded:{deployment.pk}:{node}:{since.timestamp()}",
            title=f"{deployment.name} waits for its lost machine",
            text=f"{home.name} is lost, and no backup can take the place of its volumes now. Its page says why.",
            path=page_of(deployment.pk),
        )
