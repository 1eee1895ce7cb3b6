"""Unnamed volumes: those that an image or a file declares by their path alone.

Such a volume belongs to an allocation's name in the deployments of one owner and name, so a new version finds it again.
Deployments of one name that run at the same time get one each. Like any volume, it stays until somebody deletes it.
"""

import hashlib
import json
import re
from collections.abc import Callable, Sequence
from dataclasses import replace
from itertools import count

from django.db import transaction
from django.db.models import Exists, OuterRef, Q, QuerySet
from django.utils import timezone

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.ensemble.model import VolumeSpec
from deployments.models import IN_SERVICE, Allocation, Deployment
from deployments.rules import states
from deployments.rules.events import EventKind
from deployments.services.timeline import is_on_timeline, record_timeline_event
from deployments.volumes.statements import UnnamedVolumeMounted, UnnamedVolumeUnused, VolumeOrigin
from node.models import Node, Volume
from node.volumes.person_keys import append_person_key, split_person_key

_UNFIT = re.compile(r"[^A-Za-z0-9]+")
WORD_MAX = 30


class VolumeBusyError(Exception):
    """An allocation that is being stopped still has the volume, or it is a half-made copy. The text says which."""


def derive_unnamed_volume_name(deployment: str, allocation: str, path: str, number: int = 1) -> str:
    """Return the name of an unnamed volume. People recognise its words, and its digest keeps it apart from others."""
    words = (
        _UNFIT.sub("-", text)[:WORD_MAX].strip("-")
        for text in (deployment, allocation, path.rpartition("/")[2])
    )
    digest = hashlib.sha256(json.dumps([deployment, allocation, path, number]).encode()).hexdigest()[:8]
    return "_".join([*filter(None, words), digest])


def claim_unnamed_volumes(
    allocation: Allocation, paths: Sequence[str], create_folder: Callable[[str], str], *, inherit: bool = True
) -> dict[str, str]:
    """Return the name of the allocation's volume for each path, and store in its `spec` that it mounts them.

    `create_folder` creates the folder of a name if need be, and returns the name of the owner's folder. Without
    `inherit`, the allocation brings its files from the engine, and takes no volume that another deployment has left.
    Raise VolumeBusyError if it has to wait, and Refusal if another deployment has taken its volume meanwhile.
    """
    if inherit and (other := _find_stopping_predecessor(allocation)):
        raise VolumeBusyError(
            f"{other.name} of {other.deployment.name} ({other.deployment_id[:8]}) has ended"
        )
    with transaction.atomic():
        Deployment.objects.select_for_update(no_key=True).filter(pk=allocation.deployment_id).exists()
        # Deployments of one name choose in turn.
        Node.objects.select_for_update(no_key=True).filter(pk=allocation.node_id).exists()
        names = {path: _claim_volume(allocation, path, create_folder, inherit=inherit) for path in paths}
        spec = allocation.parsed_spec
        named = [item for item in spec.volumes if not item.unnamed]
        items = [VolumeSpec("local", path, src=name, unnamed=True) for path, name in names.items()]
        allocation.spec = replace(spec, volumes=(*named, *items)).document()
        Allocation.objects.filter(pk=allocation.pk).update(spec=allocation.spec)
    return names


def _find_stopping_predecessor(allocation: Allocation) -> Allocation | None:
    """Return the same allocation of an earlier version that is still being stopped. Its volumes come next."""
    rows = Allocation.objects.filter(
        owner=allocation.owner_id,
        node=allocation.node_id,
        name=allocation.name,
        deployment__name=allocation.deployment.name,
        deployment__person=allocation.deployment.person,
        deployment__desired=states.Desired.STOP,
    ).exclude(execution_id="")
    others = rows.exclude(status__in=states.ALLOCATION_TERMINAL).exclude(deployment=allocation.deployment_id)
    return others.select_related("deployment").first()


def _claim_volume(
    allocation: Allocation, path: str, create_folder: Callable[[str], str], *, inherit: bool
) -> str:
    deployment = allocation.deployment
    place = {"deployment_name": deployment.name, "allocation_name": allocation.name, "destination": path}
    owned = Volume.objects.filter(node=allocation.node_id, owner=allocation.owner_id)
    alike = owned.filter(delete_wanted=False, **place).order_by("-mounted_at", "pk")
    rows = [row for row in alike if split_person_key(row.name)[1] == deployment.person]
    if own := next((row for row in rows if row.deployment_key == deployment.pk), None):
        return own.name
    holders = Deployment.objects.filter(IN_SERVICE, pk__in=[row.deployment_key for row in rows])
    running = set(holders.values_list("pk", flat=True))
    # A replaced deployment that starts again has new instances, which must not begin with empty volumes.
    instances = deployment.instances.filter(name=allocation.name)
    previous_names = {
        item.src for instance in instances for item in instance.parsed_spec.volumes if item.unnamed
    }
    reused = next((row for row in rows if row.name in previous_names), None)
    if reused is not None and reused.deployment_key in running:
        raise Refusal(
            "volume_in_use",
            f"{deployment.name} ({reused.deployment_key[:8]}) has not ended, and has its volume {reused.name} now",
            status=409,
            hint=f"{DMS} stop {reused.deployment_key[:8]} ends it; the volume stays",
        )
    # A job without a person could belong to anybody of its site.
    if reused is None and inherit and (deployment.person or not deployment.site):
        reused = next((row for row in rows if row.deployment_key not in running), None)
    taken = {row.name for row in rows}
    names = (
        append_person_key(
            derive_unnamed_volume_name(deployment.name, allocation.name, path, number), deployment.person
        )
        for number in count(1)
    )
    name = reused.name if reused else next(name for name in names if name not in taken)
    values = {"owner": allocation.owner, "deployment_key": deployment.pk, "mounted_at": timezone.now()}
    Volume.objects.update_or_create(
        node=allocation.node, folder=create_folder(name), name=name, defaults=place | values
    )
    if reused:
        origin = VolumeOrigin.REUSED
    elif not inherit:
        origin = VolumeOrigin.CONTAINER_ENGINE
    else:
        origin = VolumeOrigin.NEW_BESIDE_OTHER if rows else VolumeOrigin.NEW
    event = UnnamedVolumeMounted(allocation.name, path, split_person_key(name)[0], origin)
    record_timeline_event(deployment, EventKind.NOTICE, event, allocation=allocation)
    return name


def record_unused_volumes(allocation: Allocation) -> None:
    """Say on the timeline which unnamed volumes of an earlier version a started allocation does not mount.

    Its image declares another path now, a named volume has taken the place, or the service has another name.
    """
    deployment = allocation.deployment
    siblings = Allocation.objects.filter(deployment=deployment).values("name")
    # A job has only a part of the ensemble, so it cannot tell that a service is gone.
    gone = Q() if deployment.site else ~Q(allocation_name__in=siblings)
    running = Deployment.objects.filter(IN_SERVICE)
    rows = Volume.objects.filter(
        Q(allocation_name=allocation.name) | gone,
        node=allocation.node_id,
        owner=allocation.owner_id,
        deployment_name=deployment.name,
        delete_wanted=False,
    ).exclude(deployment_key__in=running.values("pk"))
    mounted = {item.mount_destination for item in allocation.parsed_spec.volumes if item.unnamed}
    for row in rows:
        name, person = split_person_key(row.name)
        # Deployments that ran side by side have left several volumes for one path.
        spare = row.allocation_name == allocation.name and row.destination in mounted
        event = UnnamedVolumeUnused(row.allocation_name, row.destination, name, deployment.name)
        if person == deployment.person and not spare and not is_on_timeline(deployment, event):
            record_timeline_event(deployment, EventKind.NOTICE, event)


def list_own_unnamed_volumes(deployments: QuerySet[Deployment]) -> list[Volume]:
    """Return the unnamed volumes that these deployments have created, and that no other has used since.

    An inherited volume is not theirs: `run --rm` must not take the database of an earlier deployment along.
    """
    creators = deployments.filter(
        owner=OuterRef("owner"), name=OuterRef("deployment_name"), created_at__lte=OuterRef("created_at")
    )
    rows = Volume.objects.filter(
        Exists(creators), deployment_key__in=deployments.values("pk"), delete_wanted=False
    )
    return list(rows.select_related("node").order_by("name"))
