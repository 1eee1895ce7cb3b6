"""Tasks that contact other sites, on the queue `network`: hello, gossip, revocations, and waiting messages."""

import logging
from collections.abc import Callable, Iterable

from celery import shared_task
from django.utils import timezone

from capabilities.rules.refusal import Refusal
from node.gossip.messages import GOSSIP_TASK
from node.gossip.services import run_gossip_round
from node.models import Peer
from node.peers.services import endings, hello, network, outgoing, revocations
from node.peers.services.host import is_p2p_host_up
from node.wake import NETWORK_QUEUE
from workers.runtime.pool import PEER_REQUESTS, send_once
from workers.runtime.task_locks import run_exclusively

logger = logging.getLogger(__name__)


def try_with_peer(peer: Peer, work: Callable[[Peer], object]) -> None:
    """Do `work` with a site. That the site refuses or does not answer is no fault of the task."""
    try:
        work(peer)
    except Refusal as refusal:
        logger.info("%s: %s", peer, refusal.detail)


def _send_per_peer(peers: Iterable[Peer], task: str) -> None:
    """Send a task for each site. Those that answered last time come first, so that they do not wait for the others."""
    for peer in sorted(peers, key=lambda peer: peer.state == "unreachable"):
        send_once(task, peer.pk, queue=NETWORK_QUEUE)


@shared_task(name=hello.GREET)
@run_exclusively
def greet_peers() -> None:
    """Say hello to every known site."""
    _send_per_peer(Peer.objects.filter(blocked_at=None).order_by("pk"), hello.GREET_BACK)


@shared_task(name="workers.tasks.peers.announce")
@run_exclusively
def announce_site() -> None:
    """Say hello to all sites by gossip, if this site has a libp2p host."""
    try:
        if is_p2p_host_up() and network.is_announcement_due():
            network.publish_hello()
    except Refusal as refusal:
        logger.info("no hello by gossip: %s", refusal.detail)


@shared_task(name=revocations.PUBLISH_TASK)
@PEER_REQUESTS()
def publish_revocations(keys: list[str]) -> None:
    """Send revocations to all sites by gossip, if this site has a libp2p host."""
    try:
        if is_p2p_host_up():
            revocations.gossip_revocations(keys)
    except Refusal as refusal:
        logger.info("no revocations by gossip: %s", refusal.detail)


@shared_task(name=hello.GREET_BACK)
@PEER_REQUESTS()
@run_exclusively
def greet_peer(pk: int) -> None:
    """Say hello to one site, and fetch its new revocations."""
    for peer in Peer.objects.filter(pk=pk, blocked_at=None):
        try_with_peer(peer, hello.greet_peer)


@shared_task(name=endings.ANNOUNCE_TASK)
@PEER_REQUESTS()
def announce_agreement_end(did: str, addresses: list[str]) -> None:
    """Tell a site that this one has ended their agreement."""
    try:
        endings.announce_agreement_end(did, addresses)
    except Refusal as refusal:
        logger.info("%s learns of the agreement's end at its next hello: %s", did, refusal.detail)


@shared_task(name=GOSSIP_TASK)
@run_exclusively
def exchange_site_records() -> None:
    """Exchange the records of sites with a few of them."""
    run_gossip_round()


@shared_task(name=outgoing.DELIVER)
@run_exclusively
def sweep_outgoing_messages() -> None:
    """Send the messages that wait for other sites."""
    _send_per_peer(outgoing.list_peers_with_due_messages(timezone.now()), deliver_outgoing_messages.name)


@shared_task(name="workers.tasks.peers.deliver_to")
@PEER_REQUESTS()
@run_exclusively
def deliver_outgoing_messages(pk: int) -> None:
    """Send the messages that wait for one site."""
    for peer in Peer.objects.filter(pk=pk, blocked_at=None):
        try_with_peer(peer, outgoing.deliver_outgoing)
