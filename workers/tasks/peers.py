"""Tasks that contact other sites, on the queue `network`: hello, revocations, and waiting messages."""

from __future__ import annotations

import logging
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime

from celery import shared_task
from django.db import connections
from django.utils import timezone

from capabilities.rules.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from node.models import Peer
from node.peers.services import hello, network, outgoing, revocations
from node.peers.services.host import host_up
from workers.tasks.execute import alone

logger = logging.getLogger(__name__)


def each(peers: list[Peer], work: Callable[[Peer], object]) -> None:
    """Do `work` with each site, several at once, so that a site that does not answer does not delay the others."""

    def one(peer: Peer) -> None:
        try:
            work(peer)
        except Refusal as refusal:
            logger.info("%s: %s", peer, refusal.detail)
        except Exception:
            logger.exception("with %s", peer)
        finally:
            connections.close_all()

    if peers:
        # Begin with the sites that answered last time, so that they do not wait for the others.
        peers = sorted(peers, key=lambda peer: peer.state == "unreachable")
        with ThreadPoolExecutor(min(len(peers), NUMBERS.peer_hellos_at_once), "peers") as pool:
            list(pool.map(one, peers))


@shared_task(name=hello.GREET)
@alone
def greet() -> None:
    """Say hello to every known site, and fetch its new revocations."""
    each(list(Peer.objects.filter(blocked_at=None).order_by("pk")), hello.greet)


@shared_task(name="workers.tasks.peers.announce")
@alone
def announce() -> None:
    """Say hello to all sites by gossip, if this site has a libp2p host."""
    try:
        if host_up() and network.announce_is_due():
            network.announce()
    except Refusal as refusal:
        logger.info("no hello by gossip: %s", refusal.detail)


@shared_task(name=revocations.TELL)
def tell_revocations(keys: list[str]) -> None:
    """Send revocations to all sites by gossip, if this site has a libp2p host."""
    try:
        if host_up():
            revocations.revocations_tell(keys)
    except Refusal as refusal:
        logger.info("no revocations by gossip: %s", refusal.detail)


@shared_task(name=hello.GREET_BACK)
def greet_back(pk: int) -> None:
    """Say hello to one site that has just contacted this one."""
    each(list(Peer.objects.filter(pk=pk, blocked_at=None)), hello.greet)


@shared_task(name=hello.GREET_OTHERS)
def greet_others(pk: int, since_s: float) -> None:
    """Say hello to all sites but one, unless they got a hello since then."""
    since = datetime.fromtimestamp(since_s, UTC)
    each(list(Peer.objects.filter(blocked_at=None).exclude(pk=pk).exclude(greeted_at__gt=since)), hello.greet)


@shared_task(name=outgoing.DELIVER)
@alone
def deliver() -> None:
    """Send the messages that wait for other sites."""
    each(outgoing.due(timezone.now()), outgoing.deliver)
