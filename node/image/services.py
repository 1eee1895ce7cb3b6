"""Images as rows: found on an engine, asked for, deleted; and the bytes that the ledger counts."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from datetime import datetime, timedelta

from django.db import transaction
from django.db.models import Sum
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from capabilities.rules.supplies import Supply
from node.image.models import Image
from node.image.rules import asked_for
from node.machine.rules.quantities import show_bytes
from node.machine.signals import freed
from node.models import Node
from node.pages.live import changed
from node.volume.people import keeper_parts

State = Image.State

IMAGES = Supply(
    "images in use on the node",
    "images_max_bytes",
    "images_full",
    "shut down a deployment whose image is large",
    shown=show_bytes,
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Found:
    """An image as a worker found it on its engine."""

    image_id: str
    names: tuple[str, ...]
    size_bytes: int
    counted_bytes: int
    busy: bool
    containers: tuple[str, ...]
    used_at: datetime
    brought: bool
    owner_did: str = ""
    deployment_id: str = ""


def images_found(node: Node, found: Iterable[Found]) -> None:
    """Store the images that are on the node's engine now, and delete the rows of the others."""
    before = images_held(node)
    rows = {row.image_id: row for row in Image.objects.filter(node=node, state=State.HERE)}
    there = {one.image_id: one for one in found}
    # A list shows a pull or its image, never both: the look at the engine may come before the pull has reported.
    arrived = {key: one.names for key, one in there.items() if key not in rows}
    pulls = (
        Image.objects.filter(node=node, state=State.PULLING).values_list("pk", "wanted") if arrived else ()
    )
    ended = []
    for pull, name in pulls:
        for key in asked_for([name], arrived):
            if there[key].brought:
                ended.append(pull)
            else:  # the pull has yet to note that the site brought it
                there.pop(key)
                arrived.pop(key)
    new = []
    for key, one in there.items():
        values = {
            "names": list(one.names),
            "label": next(iter(one.names), "")[:512],
            "brought": one.brought,
            "pulled_for": one.deployment_id,
            "size_bytes": one.size_bytes,
            "counted_bytes": one.counted_bytes,
            "busy": one.busy,
            "containers": list(one.containers),
            "used_at": one.used_at,
        }
        row = rows.get(key)
        if row is None:
            owner = (
                Identity.objects.filter(did=keeper_parts(one.owner_did)[0]).first() if one.owner_did else None
            )
            new.append(Image(node=node, image_id=key, owner=owner, **values))
        elif any(getattr(row, name) != value for name, value in values.items()):
            Image.objects.filter(pk=row.pk).update(**values)
    with transaction.atomic():
        Image.objects.bulk_create(new, ignore_conflicts=True)
        Image.objects.filter(pk__in=[row.pk for key, row in rows.items() if key not in there]).delete()
        Image.objects.filter(pk__in=ended).delete()
        after = images_held(node)
        if after != before:
            changed(f"node.{node.pk}")
        if after[0] < before[0] or sum(after) < sum(before):
            freed.send(sender=None, node_id=node.pk)


def images_held(node: Node) -> tuple[int, int]:
    """Return the bytes that the site's images hold on the node: those of images in use, and those of unused ones."""
    rows = Image.objects.filter(node=node, brought=True, state=State.HERE).order_by()
    found = dict(rows.values_list("busy").annotate(sum=Sum("counted_bytes")))
    return found.get(True, 0), found.get(False, 0)


def demand_image_room(node: Node, owner_id: int | None, size_bytes: int) -> None:
    """Raise Refusal if another image is more than the owner's part. Unused images do not count: they give way."""
    rows = Image.objects.filter(node=node, brought=True, state=State.HERE, busy=True).order_by()
    held = dict(rows.values_list("owner_id").annotate(sum=Sum("counted_bytes")))
    IMAGES.require_capacity(own=held.get(owner_id, 0), used=sum(held.values()), wanted=size_bytes)


def image_pull_ask(node: Node, owner: Identity, name: str) -> Image:
    """Store the wish to pull an image. A pull of the same name that has not ended serves for both people."""
    now = timezone.now()
    row, new = Image.objects.get_or_create(
        node=node,
        image_id="",
        wanted=name,
        defaults={"owner": owner, "label": name, "names": [name], "state": State.PULLING},
    )
    if not new and (row.state == State.FAILED or row.delete_wanted):
        fields = {"state": State.PULLING, "progress": "", "owner": owner, "created_at": now, "seen_at": now}
        fields["delete_wanted"] = False
        Image.objects.filter(pk=row.pk).update(**fields)
        row.refresh_from_db()
    changed(f"node.{node.pk}")
    return row


def pulls_open(node: Node) -> list[Image]:
    """Return the pulls that have not ended, and forget those that failed long ago."""
    rows = Image.objects.filter(node=node, image_id="").select_related("owner")
    old = timezone.now() - timedelta(seconds=NUMBERS.image_failure_kept_s)
    rows.filter(state=State.FAILED, seen_at__lt=old).delete()
    return list(rows.filter(state=State.PULLING))


def pull_told(row: Image, progress: str) -> bool:
    """Store the progress of a pull. Return False if somebody has cancelled it."""
    told = Image.objects.filter(pk=row.pk, delete_wanted=False)
    told_now = told.update(progress=progress[:500], seen_at=timezone.now())
    changed(f"node.{row.node_id}")
    return bool(told_now)


def pull_ended(row: Image, fault: str = "") -> None:
    """Delete the row of a pull that has succeeded or was cancelled, or store why it failed."""
    if fault:
        failed = {"state": State.FAILED, "progress": fault[:500], "seen_at": timezone.now()}
        Image.objects.filter(pk=row.pk).update(**failed)
    else:
        Image.objects.filter(pk=row.pk).delete()
    changed(f"node.{row.node_id}")


def image_delete_ask(row: Image) -> None:
    """Mark an image for deletion. Raise Refusal if the site may not delete it."""
    if row.state == State.HERE and not row.brought:
        raise Refusal(
            "not_ours",
            f"image {row} was not pulled by this site, so the site does not delete it",
            status=409,
            hint=f"delete it on {row.node.name} with the engine's own command: docker image rm {row}",
        )
    if row.state == State.FAILED or row.node.left_at is not None:
        row.delete()  # there is nothing on a machine to delete, or the machine has left the site
    else:
        Image.objects.filter(pk=row.pk).update(delete_wanted=True)
    changed(f"node.{row.node_id}")


def image_kept(node: Node, image_id: str) -> None:
    """Take back the mark of an image that cannot be deleted now."""
    Image.objects.filter(node=node, image_id=image_id).update(delete_wanted=False)
