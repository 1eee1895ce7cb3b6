"""Names and removes all that an ended site has left on this site's machines."""

from django.db import transaction
from django.db.models import Q, QuerySet

from capabilities.models import Identity
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.formats.bundle import MANAGED_VOLUMES
from deployments.images.selectors import list_container_image_executors, list_instance_images
from deployments.lending.messages import Leftovers
from deployments.models import Allocation, Deployment, Job
from deployments.removal.services import PURGE_TASK, delete_ended_deployments
from deployments.results.retention import describe_unfetched_results
from deployments.rules import states
from deployments.volumes.removal import DISK_CLEANUP_TASK
from node.hosts.selectors import get_leader_node
from node.images.rules import resolve_image_ids
from node.images.services import request_image_deletion
from node.models import Image, Node, Peer, Volume
from node.volumes.person_keys import split_person_key
from node.volumes.services import delete_volume_row, request_volume_deletion
from node.wake import enqueue_on_commit, format_node_queue

IMAGE_CLEANUP_TASK = "workers.tasks.images.look"
LOG_CLEANUP_TASK = "workers.tasks.removal.kept"


def is_ended_site(identity: Identity) -> bool:
    """Say whether this is a site whose agreement has ended. An end here deletes the peer, and one there marks it."""
    partners = Peer.objects.filter(did=identity.did, agreement_ended_at=None)
    return identity.kind == Identity.Kind.PEER and not partners.exists()


def require_guest_site(name_or_did: str) -> Identity:
    """Return the identity of another site, also of an ended one. Raise Refusal unless exactly one has the name."""
    sites = list(_filter_sites(name_or_did))
    if not sites:
        raise _build_unknown_site_refusal(name_or_did)
    if len(sites) > 1:
        hint = f"give one of their DIDs: {', '.join(site.did for site in sites)}"
        raise Refusal("ambiguous_name", f"several sites are called {name_or_did}", status=409, hint=hint)
    return sites[0]


def require_ended_site(name_or_did: str) -> Identity:
    """Return the identity of a site whose agreement has ended. Raise Refusal for any other name."""
    sites = _filter_sites(name_or_did)
    ended_sites = [site for site in sites if is_ended_site(site)]
    if len(ended_sites) == 1:
        return ended_sites[0]
    if ended_sites:
        hint = f"give one of their DIDs: {', '.join(site.did for site in ended_sites)}"
        raise Refusal(
            "ambiguous_name", f"several ended sites are called {name_or_did}", status=409, hint=hint
        )
    if site := sites.first():
        raise Refusal(
            "site_not_ended",
            f"{site} may still use what it has stored here",
            status=409,
            hint=f"end the agreement first: {DMS} machines peers end {site.did}",
        )
    raise _build_unknown_site_refusal(name_or_did)


def _filter_sites(name_or_did: str) -> QuerySet[Identity]:
    return Identity.objects.filter(Q(did=name_or_did) | Q(name=name_or_did), kind=Identity.Kind.PEER)


def _build_unknown_site_refusal(name_or_did: str) -> Refusal:
    hint = f"{DMS} lending lists the sites that use disk here"
    return Refusal("not_found", f"no site is called {name_or_did}", status=404, hint=hint)


def describe_leftovers(site: Identity) -> Leftovers:
    """Return the names of what `remove_leftovers` would remove."""
    volumes = _list_volumes(site).exclude(name__in=MANAGED_VOLUMES)
    return Leftovers(
        site=str(site),
        did=site.did,
        deployments=sorted(_list_deployments(site).values_list("name", flat=True)),
        unfetched_results=describe_unfetched_results(_list_deployments(site)),
        volumes=[split_person_key(volume.name)[0] for volume in volumes],
        images=[str(image) for image in _list_images(site) if _find_other_user(image) is None],
    )


@transaction.atomic
def remove_leftovers(site: Identity, by: Identity) -> None:
    """Delete the deployments, volumes and images of an ended site. The workers then remove their files."""
    deployments = _list_deployments(site)
    if running := deployments.exclude(status__in=states.TERMINAL).first():
        raise Refusal(
            "still_running",
            f"{running.name} of {site} has not ended yet",
            status=409,
            hint=f"wait until it has stopped, or stop it: {DMS} stop {running.pk[:8]}",
        )
    # The files of a job otherwise stay until its site has heard of its end, which this site never will.
    Job.objects.filter(deployment__owner=site).update(over=True)
    delete_ended_deployments(deployments.values_list("pk", flat=True), actor=by.did)
    for volume in _list_volumes(site):
        if volume.missing_at or volume.node.left_at:
            delete_volume_row(volume)
        else:
            request_volume_deletion(volume)
    for image in _list_images(site):
        if other_user_id := _find_other_user(image):
            Image.objects.filter(pk=image.pk).update(owner=other_user_id)
        else:
            request_image_deletion(image)
    enqueue_on_commit(PURGE_TASK, queue=format_node_queue(get_leader_node().pk))
    for node in Node.objects.filter(left_at=None):
        for task in (DISK_CLEANUP_TASK, IMAGE_CLEANUP_TASK, LOG_CLEANUP_TASK):
            enqueue_on_commit(task, queue=format_node_queue(node.pk))


def _list_deployments(site: Identity) -> QuerySet[Deployment]:
    return Deployment.objects.filter(owner=site, delete_wanted=False)


def _list_volumes(site: Identity) -> QuerySet[Volume]:
    return Volume.objects.filter(owner=site, node__site="", delete_wanted=False).select_related("node")


def _list_images(site: Identity) -> QuerySet[Image]:
    return Image.objects.filter(owner=site, brought=True, delete_wanted=False).select_related("node")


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
