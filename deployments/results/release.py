"""Frees a lender's disk: the job's site says which results it has, or that the job is deleted.

This also works after the agreement between the two sites has ended.
"""

from collections.abc import Sequence
from datetime import datetime
from typing import Any, Final

from django.db.models import Exists, OuterRef

from capabilities.rules.refusal import Refusal
from deployments.models import START_REQUESTED, Allocation, Deployment, Job, Part, ResultsVersion
from deployments.rules.paths import build_ensemble_path
from deployments.uploads.messages import ReleaseRequest
from node.actors.rules.handle import Handle
from node.hosts.selectors import get_leader_node
from node.models import Peer
from node.peers.services.endings import list_former_addresses
from node.peers.services.outgoing import enqueue_messages
from node.peers.services.sending import Destination, build_peer_destination
from node.wake import enqueue_on_commit, format_node_queue

FREE_RESULTS_TASK: Final = "workers.tasks.removal.free_results"


def build_release_path(deployment_id: str) -> str:
    """Return the path of the behavior that releases the results of a job."""
    return f"{build_ensemble_path(deployment_id)}/results/release"


def release_guest_results(site: str, deployment_id: str, request: ReleaseRequest, now: datetime) -> None:
    """Note what a guest no longer needs here, and let the nodes free it. Harmless if the job is gone."""
    job = Job.objects.filter(pk=deployment_id, site=site)
    instances = Allocation.objects.filter(deployment__in=job.values("pk"))
    versions = ResultsVersion.objects.filter(allocation__in=instances, digest__in=request.bundles)
    versions.filter(fetched_at=None).update(fetched_at=now)
    if request.is_deleted:
        job.update(is_deleted=True)
        instances.update(held_bytes=0)
    if node_ids := set(instances.values_list("node", flat=True)):
        for node_id in node_ids | {get_leader_node().pk}:
            enqueue_on_commit(FREE_RESULTS_TASK, queue=format_node_queue(node_id))


def announce_deletion(deployments: Sequence[Deployment]) -> None:
    """Tell the sites that may still have results of these deployments that they are deleted."""
    # A job that has finished at its first attempt has only the version that its site has already released.
    released = ResultsVersion.objects.filter(
        allocation=OuterRef("pk"),
        allocation__status=Allocation.Status.COMPLETED,
        allocation__attempt=1,
        is_collected=True,
        omissions=[],
    )
    instances = Allocation.objects.filter(
        START_REQUESTED, ~Exists(released), deployment__in=deployments, spec__results__isnull=False
    )
    places = set(instances.exclude(node__site="").values_list("node__site", "deployment"))
    payload = ReleaseRequest(is_deleted=True).wire()
    enqueue_messages([(site, build_release_path(key), payload) for site, key in places])


def remember_former_addresses(instance: Peer, **_: Any) -> None:
    """Keep the addresses of a site that is being forgotten, because it may have results of this site's jobs."""
    Part.objects.filter(site=instance.did).update(former_addresses=list_former_addresses(instance))


def require_results_destination(allocation: Allocation) -> Destination:
    """Return the site that ran an allocation, also after the end of the agreement. Raise Refusal if it is unknown."""
    site = allocation.node.site
    if peer := Peer.objects.filter(did=site).first():
        return build_peer_destination(peer)
    parts = Part.objects.filter(deployment=allocation.deployment_id, site=site)
    if addresses := parts.values_list("former_addresses", flat=True).first():
        return Destination(Handle.from_did(site), tuple(addresses))
    raise Refusal("not_found", f"the site of {allocation.node.name} is no longer known", status=404)
