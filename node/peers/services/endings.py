"""Tells another site that this one has ended their agreement, and stores such news from another.

The message is sent once. A site that misses it learns the same from the refusal of its next hello.
"""

from collections.abc import Sequence
from typing import Final

from capabilities.config.numbers import NUMBERS
from node.actors.rules.handle import Handle
from node.models import Peer
from node.peers.exclusions import find_agreement_end
from node.peers.rules.addresses import append_certificate_pin
from node.peers.rules.multiaddr import is_endpoint_address, is_multiaddr
from node.peers.services.peers import record_agreement_state
from node.peers.services.pools import end_memberships_with
from node.peers.services.sending import Destination, invoke_peer, list_peer_addresses
from node.wake import NETWORK_QUEUE, enqueue_on_commit

ENDED: Final = "/public/ended"
ANNOUNCE_TASK: Final = "workers.tasks.peers.announce_end"


def list_former_addresses(peer: Peer) -> list[str]:
    """Return the addresses at which a site can still be reached once its row is deleted."""
    return [
        peer.endpoint_address if is_endpoint_address(address) else append_certificate_pin(address, peer.pin)
        for address in list_peer_addresses(peer)
        if not (is_multiaddr(address) or peer.blocked_at)
    ]


def schedule_end_announcement(peer: Peer) -> None:
    """Tell a site after the transaction that deletes its row, unless it has ended the agreement first."""
    if peer.agreement_ended_at is None and (addresses := list_former_addresses(peer)):
        enqueue_on_commit(ANNOUNCE_TASK, peer.did, addresses, queue=NETWORK_QUEUE)


def announce_agreement_end(did: str, addresses: Sequence[str]) -> None:
    """Send the news, unless the sites have a new agreement by now. Raise Refusal if it does not arrive."""
    if find_agreement_end(did) is not None:
        destination = Destination(Handle.from_did(did), tuple(addresses))
        invoke_peer(destination, ENDED, {}, timeout_s=NUMBERS.part_ask_timeout_s, rounds=1)


def accept_agreement_end(did: str) -> None:
    """Record that a site has ended its agreement with this one, with the memberships that rest on it."""
    if peer := Peer.objects.filter(did=did).first():
        record_agreement_state(peer, has_ended=True)
        end_memberships_with(did)
