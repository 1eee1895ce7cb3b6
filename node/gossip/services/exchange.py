"""Both sides of a round of gossip. It uses ordinary signed messages, so it works over every transport."""

import logging
import time
from random import SystemRandom
from typing import Final

from pydantic import ValidationError

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from capabilities.selectors import get_site_context
from node.gossip.messages import GOSSIP, GOSSIP_TASK, GossipRequest, GossipResponse
from node.gossip.rules.records import SignedRecord, SiteRecord
from node.gossip.rules.rounds import choose_newer_records, choose_partners
from node.gossip.services.records import (
    is_fellow_member,
    sign_own_record,
    store_member_record,
    update_peer_from_record,
)
from node.models import Peer, PoolMember
from node.peers.exclusions import is_agreement_end
from node.peers.rules.membership import Membership
from node.peers.selectors.pools import load_own_memberships
from node.peers.services import pools
from node.peers.services.sending import PeerRequest, ask_many
from node.wake import NETWORK_QUEUE, enqueue_on_commit

logger = logging.getLogger(__name__)
_RANDOM: Final = SystemRandom()


def run_gossip_round() -> None:
    """Exchange records with a few members of each shared pool, and with a few of the other known sites."""
    pools.remove_former_members()
    peers, member_count = Peer.objects.filter(blocked_at=None), PoolMember.objects.count()
    exchanges: dict[PeerRequest, tuple[Peer, Membership | None]] = {}
    for own in load_own_memberships().values():
        # A site that has just joined has no records yet, and knows only its inviter.
        members = peers.filter(memberships__pool=own.pool_did) | peers.filter(did=own.inviter_did)
        exchanges |= _plan_exchanges(list(members.distinct()), own)
    exchanges |= _plan_exchanges(list(peers.filter(memberships=None)), None)
    for request, outcome in ask_many(list(exchanges), timeout_s=NUMBERS.gossip_timeout_s):
        peer, own_membership = exchanges[request]
        if not isinstance(outcome, Refusal):
            _store_response(peer, own_membership, outcome.payload)
        elif is_agreement_end(outcome):
            pools.end_memberships_with(peer.did)
    if PoolMember.objects.count() > member_count:
        # The new members may not know this one yet. The hellos to them go first, and open the connections.
        enqueue_on_commit(GOSSIP_TASK, queue=NETWORK_QUEUE, after_s=1.0)


def _plan_exchanges(
    peers: list[Peer], own: Membership | None
) -> dict[PeerRequest, tuple[Peer, Membership | None]]:
    partners = choose_partners(
        [peer for peer in peers if peer.state != "unreachable"],
        [peer for peer in peers if peer.state == "unreachable"],
        _RANDOM,
    )
    if not partners:
        return {}
    payload = GossipRequest(record=sign_own_record(own), versions=_load_versions(own) if own else {}).wire()
    return {PeerRequest(peer, GOSSIP, payload, rounds=1): (peer, own) for peer in partners}


def _load_versions(own: Membership) -> dict[str, int]:
    return dict(PoolMember.objects.unexpired().filter(pool=own.pool_did).values_list("peer__did", "version"))


def _store_response(peer: Peer, own: Membership | None, payload: object) -> None:
    try:
        response = GossipResponse.model_validate(payload)
    except ValidationError as error:
        logger.warning("the gossip of %s is not used: %s", peer, error.errors()[0]["msg"])
        return
    for signed in response.records:
        try:
            _store_record(SiteRecord.parse(signed, now_ns=time.time_ns()), signed, sender_did=peer.did)
        except Refusal as refusal:
            logger.info("a record from %s is not used: %s", peer, refusal.detail)
    if own is not None and own.inviter_did == peer.did and response.membership is not None:
        try:
            _store_renewal(
                own, Membership.parse(response.membership, site_did=own.site_did, now_ns=time.time_ns())
            )
        except Refusal as refusal:
            logger.warning("the membership from %s is not used: %s", peer, refusal.detail)


def _store_renewal(own: Membership, renewed: Membership) -> None:
    is_same_pool = (renewed.pool_did, renewed.inviter_did) == (own.pool_did, own.inviter_did)
    if is_same_pool and own.pool_did in load_own_memberships():
        pools.store_own_membership(renewed)


def _store_record(record: SiteRecord, signed: SignedRecord, *, sender_did: str) -> Membership | None:
    """Store the record of a fellow member, or of the sender itself. Return its membership if it is a fellow member."""
    if record.did == get_site_context().did:
        return None
    if record.membership is not None and is_fellow_member(record):
        store_member_record(record, signed, record.membership)
        return record.membership
    if record.did == sender_did and (peer := Peer.objects.filter(did=sender_did).first()):
        update_peer_from_record(peer, record)
    return None


def answer_gossip(sender_did: str, request: GossipRequest) -> GossipResponse:
    """Store the sender's record, and return those that it lacks and may know."""
    record = SiteRecord.parse(request.record, now_ns=time.time_ns())
    if record.did != sender_did:
        raise Refusal(
            "bad_site_record",
            f"the record belongs to {record.did}, but {sender_did} has sent it",
            hint="a site sends its own record",
        )
    membership = _store_record(record, request.record, sender_did=sender_did)
    own = load_own_memberships().get(membership.pool_did) if membership else None
    if own is None:
        return GossipResponse(records=[sign_own_record(None)])
    newer_dids = choose_newer_records(
        _load_versions(own), request.versions | {sender_did: record.version}, _RANDOM
    )
    members = PoolMember.objects.filter(pool=own.pool_did, peer__did__in=newer_dids)
    renewed = pools.renew_pool_member(own, sender_did)
    return GossipResponse(
        records=[
            sign_own_record(own),
            *map(SignedRecord.model_validate, members.values_list("record", flat=True)),
        ],
        membership=renewed.token.document() if renewed else None,
    )
