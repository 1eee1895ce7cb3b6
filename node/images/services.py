"""Images as rows: found on an engine, asked for, deleted; and the bytes that the ledger counts."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta

from django.db import transaction
from django.db.models import Sum
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from capabilities.rules.supplies import Supply
from node.images.models import Image
from node.images.rules import resolve_image_ids
from node.machines.rules.quantities import format_byte_size
from node.machines.signals import capacity_freed
from node.models import Node
from node.pages.live import publish_live_update
from node.volumes.person_keys import split_keeper_id

State = Image.State

IMAGES = Supply(
    "images in use on the machine",
    "images_max_bytes",
    "images_full",
    "shut down a deployment whose image is large",
    shown=format_byte_size,
)


@dataclass(frozen=True, slots=True, kw_only=True)
class ObservedImage:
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


def sync_image_rows(node: Node, observed: Iterable[ObservedImage]) -> None:
    """Store the images that are on the node's engine now, and delete the rows of the others."""
    before = sum_image_bytes([node])[0]
    rows = {row.image_id: row for row in Image.objects.filter(node=node, state=State.HERE)}
    observed_by_id = {image.image_id: image for image in observed}
    # A list shows a pull or its image, never both: the look at the engine may come before the pull has reported.
    arrived = {key: image.names for key, image in observed_by_id.items() if key not in rows}
    pulls = (
        Image.objects.filter(node=node, state=State.PULLING).values_list("pk", "wanted") if arrived else ()
    )
    ended = []
    for pull, name in pulls:
        for key in resolve_image_ids([name], arrived):
            if observed_by_id[key].brought:
                ended.append(pull)
            else:  # the pull has yet to note that the site brought it
                observed_by_id.pop(key)
                arrived.pop(key)
    new = []
    for key, image in observed_by_id.items():
        values = {
            "names": list(image.names),
            "label": next(iter(image.names), "")[:512],
            "brought": image.brought,
            "pulled_for": image.deployment_id,
            "size_bytes": image.size_bytes,
            "counted_bytes": image.counted_bytes,
            "busy": image.busy,
            "containers": list(image.containers),
            "used_at": image.used_at,
        }
        row = rows.get(key)
        if row is None:
            owner = (
                Identity.objects.filter(did=split_keeper_id(image.owner_did)[0]).first()
                if image.owner_did
                else None
            )
            new.append(Image(node=node, image_id=key, owner=owner, **values))
        elif any(getattr(row, name) != value for name, value in values.items()):
            Image.objects.filter(pk=row.pk).update(**values)
    with transaction.atomic():
        Image.objects.bulk_create(new, ignore_conflicts=True)
        Image.objects.filter(
            pk__in=[row.pk for key, row in rows.items() if key not in observed_by_id]
        ).delete()
        Image.objects.filter(pk__in=ended).delete()
        after = sum_image_bytes([node])[0]
        if after != before:
            publish_live_update(f"node.{node.pk}")
        if after[0] < before[0] or sum(after) < sum(before):
            capacity_freed.send(sender=None, node_id=node.pk)


def sum_image_bytes(nodes: Sequence[Node]) -> list[tuple[int, int]]:
    """Return the bytes that the site's images hold on each node: those of images in use, and those of unused ones."""
    rows = Image.objects.filter(node__in=nodes, brought=True, state=State.HERE).order_by()
    sums = rows.values_list("node", "busy").annotate(sum=Sum("counted_bytes"))
    sizes = {(node_id, busy): size for node_id, busy, size in sums}
    return [(sizes.get((node.pk, True), 0), sizes.get((node.pk, False), 0)) for node in nodes]


def require_image_capacity(node: Node, owner_id: int | None, size_bytes: int) -> None:
    """Raise Refusal if another image is more than the owner's part. Unused images do not count: they give way."""
    rows = Image.objects.filter(node=node, brought=True, state=State.HERE, busy=True).order_by()
    held = dict(rows.values_list("owner_id").annotate(sum=Sum("counted_bytes")))
    IMAGES.require_capacity(own=held.get(owner_id, 0), used=sum(held.values()), wanted=size_bytes)


def request_image_pull(node: Node, owner: Identity, name: str) -> Image:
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
    publish_live_update(f"node.{node.pk}")
    return row


def list_pending_pulls(node: Node) -> list[Image]:
    """Return the pulls that have not ended, and forget those that failed long ago."""
    rows = Image.objects.filter(node=node, image_id="").select_related("owner")
    old = timezone.now() - timedelta(seconds=NUMBERS.image_failure_kept_s)
    rows.filter(state=State.FAILED, seen_at__lt=old).delete()
    return list(rows.filter(state=State.PULLING))


def record_pull_progress(row: Image, progress: str) -> bool:
    """Store the progress of a pull. Return False if somebody has cancelled it."""
    rows = Image.objects.filter(pk=row.pk, delete_wanted=False)
    updated = rows.update(progress=progress[:500], seen_at=timezone.now())
    publish_live_update(f"node.{row.node_id}")
    return bool(updated)


def finish_image_pull(row: Image, error: str = "") -> None:
    """Delete the row of a pull that has succeeded or was cancelled, or store why it failed."""
    if error:
        failed = {"state": State.FAILED, "progress": error[:500], "seen_at": timezone.now()}
        Image.objects.filter(pk=row.pk).update(**failed)
    else:
        Image.objects.filter(pk=row.pk).delete()
    publish_live_update(f"node.{row.node_id}")


def request_image_deletion(row: Image) -> None:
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
    publish_live_update(f"node.{row.node_id}")


def cancel_image_deletion(node: Node, image_id: str) -> None:
    """Take back the mark of an image that cannot be deleted now."""
    Image.objects.filter(node=node, image_id=image_id).update(delete_wanted=False)
