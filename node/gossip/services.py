"""Both sides of a round of gossip, and the stored records of this site and of others."""

import logging
import time
from dataclasses import replace
from hashlib import sha256
from random import SystemRandom
from typing import Final

from django.core.cache import cache
from django.db import transaction
from pydantic import ValidationError

from capabilities.config.numbers import NUMBERS
from capabilities.key import custody
from capabilities.rules.refusal import Refusal
from capabilities.rules.times import ns_to_datetime
from capabilities.rules.version import get_release_version
from capabilities.selectors import get_site_context
from node.gossip.messages import GOSSIP, GOSSIP_TASK, GossipRequest, GossipResponse
from node.gossip.rules import SignedRecord, SiteRecord, choose_newer_records, choose_partners
from node.machines.services.hardware import record_node_event
from node.models import Peer, PoolMember
from node.peers.exclusions import clear_pool_removal, is_agreement_end
from node.peers.rules.membership import Membership
from node.peers.selectors.agreements import load_own_memberships
from node.peers.services import hello, pools
from node.peers.services.endpoint import read_own_endpoint_address
from node.peers.services.peers import accept_peer_release, issue_own_address_record, upsert_peer
from node.peers.services.sending import PeerRequest, ask_many
from node.selectors import get_site_node
from node.statements import PoolMemberJoined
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


def sign_own_record(membership: Membership | None) -> SignedRecord:
    """Return this site's record for a pool, or without one for a single site.

    Each new version travels to every member, so there is one only after a change, and now and then as a sign of life.
    """
    record = SiteRecord(
        issue_own_address_record(), get_release_version(), read_own_endpoint_address(), membership
    )
    timeless = replace(record, address=replace(record.address, issued_ns=0, expires_ns=0, signature=b""))
    content_hash = sha256(timeless.sign(custody.node_key()).text.encode()).hexdigest()
    key = f"site-record:{membership.pool_did if membership else ''}"
    cached_hash, cached = cache.get(key, ("", None))
    if cached_hash == content_hash:
        return SignedRecord.model_validate(cached)
    signed = record.sign(custody.node_key())
    cache.set(key, (content_hash, signed.model_dump()), NUMBERS.site_record_renewal_s)
    return signed


def is_fellow_member(record: SiteRecord) -> bool:
    """Say whether the record proves that its site is in one of this site's pools now."""
    membership = record.membership
    return (
        membership is not None
        and membership.pool_did in load_own_memberships()
        and get_site_context().find_token_error(membership.token, time.time_ns()) is None
    )


def store_member_record(record: SiteRecord, signed: SignedRecord, membership: Membership) -> None:
    """Store a member's record unless a newer one is here. A new member becomes known, and gets a hello."""
    members = PoolMember.objects.filter(pool=membership.pool_did)
    stored_version = members.filter(peer__did=record.did).values_list("version", flat=True).first()
    if stored_version is not None and stored_version >= record.version:
        return
    if stored_version is None and members.count() >= NUMBERS.pool_members_max:
        raise Refusal(
            "too_many_peers", f"the pool already has {NUMBERS.pool_members_max} members", status=409
        )
    with transaction.atomic():
        peer = Peer.objects.filter(did=record.did).first() or upsert_peer(record.address, Peer.Via.POOL)
        update_peer_from_record(peer, record)
        _, is_new = PoolMember.objects.update_or_create(
            peer=peer,
            pool=membership.pool_did,
            defaults={
                "version": record.version,
                "record": signed.model_dump(),
                "token": membership.token.document(),
                "expires_at": ns_to_datetime(membership.token.expires_ns),
            },
        )
        if is_new:
            Peer.objects.filter(pk=peer.pk, via=Peer.Via.HELLO).update(via=Peer.Via.POOL)
            clear_pool_removal(peer.did)
            record_node_event(get_site_node(), "peer", PoolMemberJoined(str(peer)), peer=peer.did)
            enqueue_on_commit(hello.GREET_BACK, peer.pk, queue=NETWORK_QUEUE)


def update_peer_from_record(peer: Peer, record: SiteRecord) -> None:
    """Take a site's name, addresses and release from its record, unless a hello has brought newer ones."""
    if record.version < peer.record_version:
        return
    upsert_peer(record.address, Peer.Via.HELLO)
    accept_peer_release(peer, record.release)
    hello.store_reported_endpoint(peer, record.endpoint)
