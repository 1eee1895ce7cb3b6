"""Tasks that walk through the volumes of this node, and those about volumes on other sites, on the queue `network`."""

from __future__ import annotations

import time

from celery import shared_task
from django.db.models import Q, QuerySet

from capabilities.rules.refusal import Refusal
from deployments.models import Part
from deployments.storage.volume.remote.messages import LIST
from deployments.storage.volume.unnamed import delete_abandoned_volumes
from node.models import Node, Peer, Volume
from node.peers.selectors.agreements import has_portable_delegation, list_sites_allowing
from node.volume.person_keys import COMPARE, PEOPLE_SINCE
from node.wake import NETWORK_QUEUE
from workers.remote.volumes import compare_with, deleted_there, to_delete
from workers.runtime.alone import alone
from workers.runtime.pool import ASKS, Lane, holder_in, send_once
from workers.storage.volume.services import MEASURE, REMOVE, SIZES, volume_remove
from workers.tasks.peers import with_site

WALKS = Lane("volumes", 2)


@shared_task(name=MEASURE)
@WALKS(holder_in(Volume))
def measure(volume_id: int) -> None:
    """Measure a volume that is too large for the sweep."""
    for row in Volume.objects.filter(pk=volume_id):
        SIZES.measure(row)


@shared_task(name=REMOVE)
@WALKS(holder_in(Volume))
def remove(volume_id: int) -> None:
    """Delete the files of a volume that somebody has deleted."""
    for row in Volume.objects.filter(pk=volume_id, delete_wanted=True):
        volume_remove(row)


@shared_task(name=COMPARE)
@ASKS()
@alone
def compare(did: str) -> None:
    """Compare the volumes with one site, after a start, an end, a deletion or its upgrade."""
    for peer in _able(Peer.objects.filter(did=did)):
        with_site(peer, _compare)


@shared_task
@alone
def known() -> None:
    """Compare the volumes with the sites that are known to have some, or that run something."""
    running = Part.objects.filter(state=Part.State.ALLOCATED).values("site")
    _with(Peer.objects.filter(Q(did__in=Volume.objects.values("node__site")) | Q(did__in=running)))


@shared_task
@alone
def search() -> None:
    """Ask the other sites that have ever bid: this one may have been restored from a backup, or upgraded."""
    sites = Peer.objects.filter(did__in=Node.known.values("site"))
    _with(sites.exclude(did__in=Volume.objects.values("node__site")))


def _with(peers: QuerySet[Peer]) -> None:
    for peer in _able(peers):
        send_once(COMPARE, peer.did, queue=NETWORK_QUEUE)


def _able(peers: QuerySet[Peer]) -> list[Peer]:
    able = [peer for peer in peers.filter(blocked_at=None) if peer.has_min_release(PEOPLE_SINCE)]
    if able and not has_portable_delegation(LIST, time.time_ns()):
        allowed = list_sites_allowing(LIST, time.time_ns())
        able = [peer for peer in able if peer.did in allowed]
    return able


def _compare(peer: Peer) -> None:
    for volume in to_delete(peer):
        try:
            deleted_there(peer, volume)
        except Refusal as refusal:
            if refusal.code != "volume_mounted":  # its job is still ending: the next turn tries again
                raise
    compare_with(peer)
    delete_abandoned_volumes()  # their last deployment may have been deleted before this site learnt of them
