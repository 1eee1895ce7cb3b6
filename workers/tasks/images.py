"""Tasks that look after the container images of this node. Safe to run twice."""

from __future__ import annotations

from celery import shared_task

from deployments.models import VmImage
from node.models import Image
from node.selectors import local_node
from node.wake import format_node_queue
from node.workers.rules import is_on_worker_node
from workers.images import cleaning, named
from workers.runner import reconciliation
from workers.runtime.alone import alone
from workers.runtime.pool import Lane, holder_in, send_once

PULLS = Lane("images", 4)


@shared_task
@alone
def look() -> None:
    """Record the images on the engine, get those that are asked for or missing, and delete unused ones."""
    node = local_node()
    with reconciliation.guarded("looking at the images on", node.name):
        cleaning.turn(node)
        if not is_on_worker_node():
            for key in VmImage.objects.filter(state=VmImage.State.FETCHING).values_list("pk", flat=True):
                send_once(download.name, key, queue=format_node_queue(node.pk))
        cleaning.own_images_build(node)


@shared_task(name=cleaning.PULL)
@PULLS(holder_in(Image))
def pull(image_id: int) -> None:
    """Pull a container image that somebody has asked for."""
    node = local_node()
    row = Image.objects.select_related("owner").filter(pk=image_id, state=Image.State.PULLING).first()
    if row is not None and (stock := cleaning.stock_of(node)) is not None:
        cleaning.pull(node, stock, row)


@shared_task
@PULLS(holder_in(VmImage))
def download(image_id: int) -> None:
    """Download a disk image that somebody has named."""
    for row in VmImage.objects.filter(pk=image_id, state=VmImage.State.FETCHING):
        named.fetch(local_node(), row)
