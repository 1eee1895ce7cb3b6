"""Names and removes all that a former guest has left on this site's machines."""

from django.db import transaction
from django.db.models import QuerySet
from django.utils import timezone

from capabilities.models import Identity
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.arrays.services import delete_array
from deployments.datasets.services import withdraw_dataset_versions
from deployments.formats.bundle import MANAGED_VOLUMES
from deployments.images.selectors import list_container_image_executors, list_instance_images
from deployments.lending.messages import Leftovers
from deployments.models import Allocation, Deployment, Job, VmImage
from deployments.removal.services import PURGE_TASK, delete_ended_deployments
from deployments.results.retention import describe_unfetched_results
from deployments.rules import states
from deployments.schedules.services import delete_schedule
from deployments.sharing.teams import broadcast_rights_change
from deployments.volumes.removal import DISK_CLEANUP_TASK
from node.guests.agreements import remove_guest_account
from node.hosts.selectors import get_leader_node
from node.images.rules import resolve_image_ids
from node.images.services import request_image_deletion
from node.models import Image, Node, Volume
from node.volumes.person_keys import split_person_key
from node.volumes.services import delete_volume_row, request_volume_deletion
from node.wake import enqueue_on_commit, format_node_queue

IMAGE_CLEANUP_TASK = "workers.tasks.images.look"
LOG_CLEANUP_TASK = "workers.tasks.removal.kept"


def describe_leftovers(guest: Identity) -> Leftovers:
    """Return the names of what `remove_leftovers` would remove."""
    volumes = _list_volumes(guest).exclude(name__in=MANAGED_VOLUMES)
    return Leftovers(
        site=str(guest),
        did=guest.did,
        deployments=sorted(_list_deployments(guest).values_list("name", flat=True)),
        unfetched_results=describe_unfetched_results(_list_deployments(guest)),
        volumes=[split_person_key(volume.name)[0] for volume in volumes],
        images=[str(image) for image in _list_images(guest) if _find_other_user(image) is None],
        is_account=guest.is_guest_account,
    )


@transaction.atomic
def remove_leftovers(guest: Identity, by: Identity) -> None:
    """Delete the deployments, volumes, images and account of a former guest. The workers then remove the files."""
    deployments = _list_deployments(guest)
    if running := deployments.exclude(status__in=states.TERMINAL).first():
        raise Refusal(
            "still_running",
            f"{running.name} of {guest} has not ended yet",
            status=409,
            hint=f"wait until it has stopped, or stop it: {DMS} stop {running.pk[:8]}",
        )
    if guest.is_guest_account:
        _remove_account(guest, by)
    # The files of a job otherwise stay until its site has heard of its end, which this site never will.
    Job.objects.filter(deployment__owner=guest).update(over=True)
    delete_ended_deployments(deployments.values_list("pk", flat=True), actor=by.did)
    for volume in _list_volumes(guest):
        if volume.missing_at or volume.node.left_at:
            delete_volume_row(volume)
        else:
            request_volume_deletion(volume)
    for image in _list_images(guest):
        if other_user_id := _find_other_user(image):
            Image.objects.filter(pk=image.pk).update(owner=other_user_id)
        else:
            request_image_deletion(image)
    enqueue_on_commit(PURGE_TASK, queue=format_node_queue(get_leader_node().pk))
    for node in Node.objects.filter(left_at=None):
        for task in (DISK_CLEANUP_TASK, IMAGE_CLEANUP_TASK, LOG_CLEANUP_TASK):
            enqueue_on_commit(task, queue=format_node_queue(node.pk))


def _remove_account(guest: Identity, by: Identity) -> None:
    """Remove a guest account with the things that a guest site would have stored at home."""
    remove_guest_account(guest)
    for schedule in guest.schedules.filter(service=None):
        delete_schedule(schedule, by)
    for array in guest.arrays.order_by("-created_at"):  # an array may wait for an older one
        delete_array(array, actor=by.did)
    for dataset in guest.datasets.all():
        withdraw_dataset_versions(dataset, dataset.versions.all(), timezone.now())
    guest.secrets.all().delete()
    guest.web_addresses.all().delete()
    VmImage.objects.filter(owner=guest).delete()
    broadcast_rights_change(Identity.objects.filter(pk=guest.pk))


def _list_deployments(guest: Identity) -> QuerySet[Deployment]:
    return Deployment.objects.filter(owner=guest, delete_wanted=False)


def _list_volumes(guest: Identity) -> QuerySet[Volume]:
    return Volume.objects.filter(owner=guest, node__site="", delete_wanted=False).select_related("node")


def _list_images(guest: Identity) -> QuerySet[Image]:
    return Image.objects.filter(owner=guest, brought=True, delete_wanted=False).select_related("node")


def _find_other_user(image: Image) -> int | None:
    """Return the id of somebody else who has a deployment with this image on its node."""
    instances = Allocation.objects.filter(
        node=image.node_id, executor__in=list_container_image_executors(), deployment__delete_wanted=False
    ).exclude(owner=image.owner_id)
    for owner_id in instances.order_by("owner").values_list("owner", flat=True).distinct():
        used_names = list_instance_images(instances.filter(owner=owner_id))
        if resolve_image_ids(used_names, {image.image_id: tuple(image.names)}):
            return int(owner_id)
    return None
