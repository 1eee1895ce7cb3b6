"""Tasks that look after the container images of this node. Safe to run twice."""

from celery import shared_task

from deployments.models import VmImage
from node.machines.services.ledger import IMAGES
from node.models import Image
from node.selectors import local_node
from node.wake import format_node_queue
from node.workers.rules import is_on_worker_node
from workers.caches.maintenance import maintain_caches
from workers.images import maintenance, vm_downloads
from workers.runner import reconciliation
from workers.runtime.pool import Lane, build_holder_lookup, send_once
from workers.runtime.task_locks import run_exclusively

PULLS = Lane("images", 4)


@shared_task(name=IMAGES)
@run_exclusively
def maintain_images() -> None:
    """Record the images on the engine, get those that are asked for or missing, and delete unused ones."""
    node = local_node()
    with reconciliation.log_and_suppress("clearing unused caches on", node.name):
        maintain_caches(node)  # they give way before images do
    with reconciliation.log_and_suppress("looking at the images on", node.name):
        maintenance.maintain_images(node)
        if not is_on_worker_node():
            for key in VmImage.objects.filter(state=VmImage.State.FETCHING).values_list("pk", flat=True):
                send_once(download_vm_image.name, key, queue=format_node_queue(node.pk))
        maintenance.build_helper_images(node)


@shared_task(name=maintenance.PULL)
@PULLS(build_holder_lookup(Image))
def pull_image(image_id: int) -> None:
    """Pull a container image that somebody has asked for."""
    node = local_node()
    row = Image.objects.select_related("owner").filter(pk=image_id, state=Image.State.PULLING).first()
    if row is not None and (stock := maintenance.find_image_inventory(node)) is not None:
        maintenance.pull_requested_image(node, stock, row)


@shared_task(name="workers.tasks.images.download")
@PULLS(build_holder_lookup(VmImage))
def download_vm_image(image_id: int) -> None:
    """Download a disk image that somebody has named."""
    for row in VmImage.objects.filter(pk=image_id, state=VmImage.State.FETCHING):
        vm_downloads.download_vm_image(local_node(), row)
