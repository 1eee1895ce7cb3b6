"""This site's own record, and the stored records of other sites."""

import time
from dataclasses import replace
from hashlib import sha256

from django.core.cache import cache
from django.db import transaction

from capabilities.config.numbers import NUMBERS
from capabilities.key import custody
from capabilities.rules.refusal import Refusal
from capabilities.rules.times import ns_to_datetime
from capabilities.rules.version import get_release_version
from capabilities.selectors import get_site_context
from node.gossip.rules.records import SignedRecord, SiteRecord
from node.machines.services.hardware import record_node_event
from node.models import Peer, PoolMember
from node.peers.exclusions import clear_pool_removal
from node.peers.rules.membership import Membership
from node.peers.selectors.pools import load_own_memberships
from node.peers.services import hello
from node.peers.services.endpoint import read_own_endpoint_address
from node.peers.services.peers import accept_peer_release, issue_own_address_record, upsert_peer
from node.selectors import get_site_node
from node.statements.sites import PoolMemberJoined
from node.wake import NETWORK_QUEUE, enqueue_on_commit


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
