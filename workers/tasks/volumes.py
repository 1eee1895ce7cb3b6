"""Tasks that walk through the volumes of this node, and those about volumes on other sites, on the queue `network`."""

import time

from celery import shared_task
from django.db.models import Q, QuerySet

from capabilities.rules.refusal import Refusal
from deployments.models import Part
from deployments.volumes.messages import LIST
from node.models import Node, Peer, Volume
from node.peers.selectors.agreements import has_portable_delegation, list_sites_allowing
from node.volumes.person_keys import COMPARE
from node.wake import NETWORK_QUEUE
from workers.runtime.pool import PEER_REQUESTS, Lane, build_holder_lookup, send_once
from workers.runtime.task_locks import run_exclusively
from workers.tasks.peers import try_with_peer
from workers.volumes.remote import (
    delete_remote_volume,
    list_remote_volumes_to_delete,
    sync_remote_volume_list,
)
from workers.volumes.services import MEASURE, REMOVE, VOLUME_METER, purge_deleted_volume

WALKS = Lane("volumes", 2)


@shared_task(name=MEASURE)
@WALKS(build_holder_lookup(Volume))
def measure_volume(volume_id: int) -> None:
    """Measure a volume that is too large for the sweep."""
    for row in Volume.objects.filter(pk=volume_id):
        VOLUME_METER.measure(row)


@shared_task(name=REMOVE)
@WALKS(build_holder_lookup(Volume))
def purge_volume(volume_id: int) -> None:
    """Delete the files of a volume that somebody has deleted."""
    for row in Volume.objects.filter(pk=volume_id, delete_wanted=True):
        purge_deleted_volume(row)


@shared_task(name=COMPARE)
@PEER_REQUESTS()
@run_exclusively
def compare_remote_volumes(did: str) -> None:
    """Compare the volumes with one site, after a start, an end, a deletion or its upgrade."""
    for peer in _filter_eligible_peers(Peer.objects.filter(did=did)):
        try_with_peer(peer, _compare)


@shared_task(name="workers.tasks.volumes.known")
@run_exclusively
def sweep_known_remote_volumes() -> None:
    """Compare the volumes with the sites that are known to have some, or that run something."""
    running = Part.objects.filter(state=Part.State.ALLOCATED).values("site")
    _send_comparisons(
        Peer.objects.filter(Q(did__in=Volume.objects.values("node__site")) | Q(did__in=running))
    )


@shared_task(name="workers.tasks.volumes.search")
@run_exclusively
def discover_remote_volumes() -> None:
    """Ask the other sites that have ever bid: this one may have been restored from a backup, or upgraded."""
    sites = Peer.objects.filter(did__in=Node.known.values("site"))
    _send_comparisons(sites.exclude(did__in=Volume.objects.values("node__site")))


def _send_comparisons(peers: QuerySet[Peer]) -> None:
    for peer in _filter_eligible_peers(peers):
        send_once(COMPARE, peer.did, queue=NETWORK_QUEUE)


def _filter_eligible_peers(peers: QuerySet[Peer]) -> list[Peer]:
    able = list(peers.filter(blocked_at=None))
    if able and not has_portable_delegation(LIST, time.time_ns()):
        allowed = list_sites_allowing(LIST, time.time_ns())
        able = [peer for peer in able if peer.did in allowed]
    return able


def _compare(peer: Peer) -> None:
    for volume in list_remote_volumes_to_delete(peer):
        try:
            delete_remote_volume(peer, volume)
        except Refusal as refusal:
            if refusal.code != "volume_mounted":  # its job is still ending: the next turn tries again
                raise
    sync_remote_volume_list(peer)
