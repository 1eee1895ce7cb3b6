"""Tasks about volumes on other sites, on the queue `network`."""

from __future__ import annotations

import time

from celery import shared_task
from django.db.models import Q, QuerySet

from capabilities.rules.refusal import Refusal
from deployments.models import Share
from deployments.remote.volume.messages import LIST
from deployments.volume.unnamed import unnamed_drop
from node.models import Node, Peer, Volume
from node.peers.selectors.agreements import allowed_at, may_ask
from node.volume.people import COMPARE, PEOPLE_SINCE
from workers.remote.volumes import compare_with, deleted_there, to_delete
from workers.tasks.execute import alone
from workers.tasks.peers import each


@shared_task(name=COMPARE)
def compare(did: str) -> None:
    """Compare the volumes with one site, after a start, an end, a deletion or its upgrade."""
    _with(Peer.objects.filter(did=did))


@shared_task(name="workers.tasks.volumes.known")
@alone
def known() -> None:
    """Compare the volumes with the sites that are known to have some, or that run something."""
    running = Share.objects.filter(state=Share.State.ALLOCATED).values("site")
    _with(Peer.objects.filter(Q(did__in=Volume.objects.values("node__site")) | Q(did__in=running)))


@shared_task(name="workers.tasks.volumes.search")
@alone
def search() -> None:
    """Ask the other sites that have ever bid: this one may have been restored from a backup, or upgraded."""
    sites = Peer.objects.filter(did__in=Node.known.values("site"))
    _with(sites.exclude(did__in=Volume.objects.values("node__site")))


def _with(peers: QuerySet[Peer]) -> None:
    able = [peer for peer in peers.filter(blocked_at=None) if peer.reaches(PEOPLE_SINCE)]
    if able and not may_ask(LIST, time.time_ns()):
        allowed = allowed_at(LIST, time.time_ns())
        able = [peer for peer in able if peer.did in allowed]
    each(able, _compare)


def _compare(peer: Peer) -> None:
    for volume in to_delete(peer):
        try:
            deleted_there(peer, volume)
        except Refusal as refusal:
            if refusal.code != "volume_mounted":  # its job is still ending: the next turn tries again
                raise
    compare_with(peer)
    unnamed_drop()  # their last deployment may have been deleted before this site learnt of them
