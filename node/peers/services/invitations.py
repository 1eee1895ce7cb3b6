"""Inviting and joining: a single-use link becomes anchors on both sites, or a refusal with the reason.

Each site gives the other one signed delegation. The giver stores it as a require anchor (and as a token that it can
revoke), the receiver as a provide anchor. Both anchors concern only these two sites; an invitation into a shared
pool also gives the joining site a membership. Root anchors never change. Both requests can be repeated without harm.
"""

import logging
import time
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any

from django.db import transaction
from django.utils import timezone

from capabilities import services
from capabilities.anchor.rules.anchors import AnchorScope
from capabilities.config.numbers import NUMBERS
from capabilities.key import custody
from capabilities.key.rules.did import decode_did_key
from capabilities.key.rules.keys import PrivateKey
from capabilities.models import Anchor, Identity
from capabilities.models import Token as TokenRow
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Reason, Refusal
from capabilities.rules.times import NS, ns_to_datetime
from capabilities.selectors import CONTEXT, get_site_identity, select_token_by_key
from capabilities.token.rules.tokens import Token, TokenList, covered, verify_token
from node.actors.actor import get_local_actor
from node.actors.registry import Call
from node.gossip.messages import GOSSIP_TASK
from node.guests.rules import ACCOUNT_LINK_OFFERS, INVITE_COMPUTER
from node.machines.services.hardware import record_node_event
from node.models import Invitation, Peer
from node.notices.rules import Kind
from node.notices.services import notify_operators, notify_person
from node.peers.exclusions import clear_agreement_end, find_agreement_end, record_agreement_end
from node.peers.rules import invitations
from node.peers.rules.addresses import AddressRecord
from node.peers.rules.delivery import RefusedThere, Unreachable
from node.peers.rules.endpoint import is_loopback_address, order_with_endpoint
from node.peers.rules.invitations import BASE_CAPABILITIES, POOL, TOPICS, InvitationLink
from node.peers.rules.link_requests import compose_link_request, read_link_response
from node.peers.rules.membership import Membership
from node.peers.rules.reachability import explain_join_failure
from node.peers.selectors.agreements import find_pool_to_extend
from node.peers.services import hello, pools
from node.peers.services.endings import schedule_end_announcement
from node.peers.services.endpoint import (
    load_endpoint_settings,
    reload_endpoint,
    store_peer_endpoint,
    wait_for_endpoint,
)
from node.peers.services.host import select_usable_addresses
from node.peers.services.peers import (
    issue_own_address_record,
    list_own_addresses,
    read_own_tls_fingerprint,
    record_peer_seen,
    require_own_addresses,
    upsert_peer,
)
from node.peers.services.sending import (
    Destination,
    require_supported_release,
    send_with_retries,
)
from node.peers.signals import agreement_made
from node.statements import (
    AgreementEnded,
    InvitationWithdrawn,
    InvitedSiteJoined,
    JoinedSite,
    SiteInvited,
)
from node.wake import NETWORK_QUEUE, enqueue_on_commit

logger = logging.getLogger(__name__)
ACCEPT = "/dms/node/peers/accept"
ACCEPT_TIMEOUT_S = 20.0
KEPT = timedelta(seconds=NUMBERS.expired_kept_s)


def _list_missing_capabilities(giver: Identity, paths: Iterable[str]) -> list[str]:
    return [
        path
        for path in paths
        if path not in BASE_CAPABILITIES and not services.authorize(giver, path).allowed
    ]


def _require_can_grant(invoker: Identity, paths: Iterable[str]) -> None:
    """Refuse an invitation that gives capabilities which the invoker does not have."""
    missing_paths = _list_missing_capabilities(invoker, paths)
    if missing_paths:
        raise Refusal(
            "not_authorized",
            f"you cannot grant capabilities that you do not have yourself: {', '.join(missing_paths)}",
            status=403,
            hint="leave them out, or ask an administrator to invite the site",
            capability=missing_paths[0],
        )


def invite_site(
    call: Call,
    *,
    can: Iterable[str],
    want: Iterable[str],
    lifetime: timedelta,
    agreement_lifetime: timedelta,
    note: str,
    is_shared: bool = False,
) -> tuple[Invitation, InvitationLink]:
    """Create an invitation. The link is only returned; it is not stored."""
    pooled = (POOL,) if is_shared else ()
    offers = invitations.validate_invitation_paths((*can, *pooled), "Can")
    asks = invitations.validate_invitation_paths((*want, *pooled), "Want")
    _require_can_grant(call.invoker, offers)
    membership = find_pool_to_extend() if is_shared else None
    link = build_invitation_link(call, offers, asks, lifetime, agreement_lifetime, is_shared=is_shared)
    with transaction.atomic():
        row = store_invitation(call, link, note, pool=membership.pool_did if membership else "")
        record_node_event(call.node, "invitation", SiteInvited(note), actor=call.invoker.did)
    return row, link


def build_invitation_link(
    call: Call,
    offers: tuple[str, ...],
    asks: tuple[str, ...],
    lifetime: timedelta,
    agreement_lifetime: timedelta,
    *,
    is_shared: bool = False,
) -> InvitationLink:
    """Return a signed link with a new key. This waits for the endpoint, so call it outside a transaction."""
    endpoint = wait_for_endpoint()
    if endpoint is None:
        addresses = require_own_addresses()
    else:
        addresses = [address for address in list_own_addresses() if not is_loopback_address(address)]
    link = InvitationLink(
        get_site_identity().did,
        call.node.name,
        tuple(addresses),
        PrivateKey.generate(),
        int((call.now + lifetime).timestamp() * NS),
        int((call.now + agreement_lifetime).timestamp() * NS),
        offers,
        asks,
        tls=read_own_tls_fingerprint(),
        endpoint=endpoint,
        is_shared=is_shared,
    )
    return link.sign(custody.node_key())


@transaction.atomic
def store_invitation(
    call: Call, link: InvitationLink, note: str, *, pool: str = "", account: Identity | None = None
) -> Invitation:
    """Store the invitation of a link, and let the link's key redeem it."""
    row = Invitation.objects.create(
        did=link.holder,
        note=note,
        admits_guest=POOL in link.offers and not link.is_shared,
        account=account,
        is_shared=link.is_shared,
        pool=pool,
        offers=list(link.offers),
        asks=list(link.asks),
        created_by=call.invoker,
        made_with=services.get_api_token_key(call.invoker),
        expires_at=ns_to_datetime(link.expires_ns),
        member_until=ns_to_datetime(link.until_ns),
    )
    # Lists of tokens and the audit log name the link's key by the purpose of the invitation.
    services.ensure_peer_identity(
        link.holder, lambda _: f"invitation for {note}" if note else "an invitation"
    )
    # The token outlives the link, so that whoever comes late learns that the invitation has expired.
    lifetime = row.expires_at - call.now + KEPT
    services.grant_capabilities(get_site_identity(), link.holder, [ACCEPT], lifetime, action="invoke")
    return row


def withdraw_site_invitation(call: Call, row: Invitation) -> None:
    """Withdraw an invitation; Refusal when it has been used."""
    with transaction.atomic():
        Invitation.objects.filter(pk=row.pk, used_at=None, ended_at=None).update(ended_at=call.now)
        row.refresh_from_db()
        if row.used_at:
            raise Refusal(
                "invitation_used",
                f"the invitation was used on {row.used_at:%Y-%m-%d}",
                status=409,
                hint=f"end the agreement with the site: {DMS} machines peers end {row.used_by}",
            )
        record_node_event(call.node, "invitation", InvitationWithdrawn(str(row)), actor=call.invoker.did)


@dataclass(frozen=True, slots=True)
class JoinResult:
    """A new agreement: the other site, and the token that each site gave."""

    peer: Peer
    gave: Token
    got: Token


def join_peer_site(call: Call, text: str) -> JoinResult:
    """Join the site that made the link. Refusal says why one of the two sites does not agree."""
    link = parse_site_invitation(text)
    _require_can_grant(call.invoker, (*link.asks, POOL) if link.is_shared else link.asks)
    addresses = _list_link_addresses(link)
    issued_token, fresh = _ensure_delegation(link.did, link.asks, ns_to_datetime(link.until_ns))
    record = issue_own_address_record()
    proof = custody.node_key().sign(invitations.build_join_signing_bytes(link.holder, record.signature))
    payload = {
        "Record": record.document(),
        "Token": TokenList((issued_token,)).document(),
        "Proof": proof.hex(),
    }
    try:
        response, used_address = _send_accept_request(link, addresses, payload)
    except Refusal as refusal:
        if fresh and not (isinstance(refusal, Unreachable) and refusal.step == "answer"):
            _withdraw_token(issued_token, sent=not (isinstance(refusal, Unreachable) and refusal.again))
        raise explain_join_failure(link, load_endpoint_settings().mode, refusal) from None
    own = get_site_identity().did
    received_token = _validate_received_token(
        response.get("Token"), issuer=link.did, subject=own, paths=link.offers
    )
    remote_record = AddressRecord.parse(response.get("Record"), now_ns=time.time_ns())
    if remote_record.did != link.did:
        raise Refusal("bad_address_record", f"{link.did} answers with the record of {remote_record.did}")
    membership = _validate_received_membership(response.get("Membership"), link) if link.is_shared else None
    with transaction.atomic():
        clear_agreement_end(link.did)
        _store_anchor(Anchor.Kind.REQUIRE, issued_token)
        _store_anchor(Anchor.Kind.PROVIDE, received_token)
        peer = upsert_peer(remote_record, Peer.Via.JOINED)
        if link.endpoint is not None:
            store_peer_endpoint(peer, link.endpoint)
            # The hello has little time, so it must not begin with an address that has just failed.
            record_peer_seen(peer, address=used_address)
        agreement_made.send(sender=None, person=call.invoker, site_did=peer.did)
        record_node_event(call.node, "peer", JoinedSite(str(peer)), actor=call.invoker.did, peer=peer.did)
        if membership is not None:
            pools.accept_own_membership(membership)
    try:
        hello.greet_peer(peer)
    except Refusal as refusal:
        logger.warning("joined %s, but it does not answer hello: %s", peer, refusal.detail)
    if membership is not None:
        enqueue_on_commit(GOSSIP_TASK, queue=NETWORK_QUEUE)
    peer.refresh_from_db()
    return JoinResult(peer, issued_token, received_token)


def _list_link_addresses(link: InvitationLink) -> tuple[str, ...]:
    """Return the addresses at which this site can try to reach the inviter; Refusal if there are none."""
    if link.endpoint is not None and wait_for_endpoint() is not None:
        return tuple(order_with_endpoint(link.addresses, link.endpoint))
    if not link.addresses:
        raise Refusal(
            "consent_needed",
            f"{link.name or link.did} has no public address, and this site does not connect through home routers yet",
            status=409,
            hint=f"an administrator allows that with `{DMS} machines connection anywhere`; then join again",
        )
    return link.addresses


def parse_site_invitation(text: str) -> InvitationLink:
    """Return the invitation in `text`; Refusal when it is damaged, expired, or this site's own."""
    link = InvitationLink.parse(text)
    if link.did == get_site_identity().did:
        raise Refusal(
            "own_invitation",
            "this is an invitation of this site itself",
            status=409,
            hint=f"open it at the site that is to join: {DMS} machines join LINK there",
        )
    link.require_unexpired(time.time_ns())
    if link.offers == (invitations.WORKER_REDEEM_CAPABILITY,):
        raise Refusal(
            "bad_invitation",
            "this link invites a machine to become a node of that site, and not a site",
            hint=f"on that machine: {DMS} machines worker --join LINK",
        )
    _refuse_account_link(link.offers)
    invitations.validate_invitation_paths(link.asks, "Link")
    return link


def _refuse_account_link(offers: Iterable[str]) -> None:
    if tuple(offers) == ACCOUNT_LINK_OFFERS:
        raise Refusal(
            "bad_invitation",
            "this link adds a person's computer to an account, and does not invite a site",
            hint=f"on a computer without a site: {DMS} machines join LINK; "
            f"to pool two sites, ask for a link from {DMS} machines invite --pool",
        )


def get_caller_invitation(call: Call) -> Invitation:
    """Return the invitation whose link's key has signed the call. Raise Refusal unless it is valid."""
    row = Invitation.objects.filter(did=call.invoker.did).first()
    if row is None:
        raise Refusal(
            "invitation_unknown",
            "this site has made no such invitation",
            status=404,
            hint=f"the link may be that of another site; {DMS} machines invite here creates a new one",
        )
    require_valid_invitation(row)
    return row


def consume_invitation(row: Invitation, did: str) -> bool:
    """Mark the invitation as used by a site or account, and say whether this is its first use.

    The same DID may repeat its request. Raise Refusal for any other.
    """
    # One conditional UPDATE decides: only one of two can join, and none after the invitation is withdrawn.
    unused = Invitation.objects.filter(pk=row.pk, used_at=None, ended_at=None)
    is_first_use = bool(unused.update(used_at=timezone.now(), used_by=did))
    row.refresh_from_db()
    if not is_first_use:
        require_valid_invitation(row)
        if row.used_by != did:
            raise build_used_refusal(row)
    return is_first_use


def notify_of_invitation_use(row: Invitation, title: str, path: str) -> None:
    """Notify the operators and the invitation's creator of who has used it."""
    text = f"{row.created_by} created the link on {row.created_at:%Y-%m-%d}" + (
        f", with the note: {row.note}" if row.note else "."
    )
    notify_operators(Kind.JOINED, key=row.did, title=title, text=text, path=path)
    notify_person(row.created_by, Kind.JOINED, key=row.did, title=title, text=text, path=path)


def accept_joining_site(
    call: Call, record_document: Any, token_document: Any, proof: str
) -> tuple[Token, Membership | None]:
    """Accept the site that holds the link; return its token, and its membership in a shared pool.

    The same site may ask again.
    """
    row = get_caller_invitation(call)
    _refuse_account_link(row.offers)
    record = AddressRecord.parse(record_document, now_ns=time.time_ns())
    own = get_site_identity()
    if record.did == own.did:
        raise Refusal("own_invitation", "a site cannot join itself", status=409)
    if Peer.objects.filter(did=record.did).exclude(blocked_at=None).exists():
        raise Refusal("peer_blocked", f"this site has blocked {record.did}", status=403)
    ended = find_agreement_end(record.did)
    if ended is not None and row.created_at <= ended:
        # The invitation was made before the agreement ended, so it was not meant to renew it.
        raise Refusal(
            "invitation_ended",
            f"this site ended its agreement with {record.did} on {ended:%Y-%m-%d %H:%M} UTC, "
            "after it had made this invitation",
            status=410,
            hint=f"ask for a new one: {DMS} machines invite at that site",
        )
    try:
        is_verified = decode_did_key(record.did).verify(
            invitations.build_join_signing_bytes(row.did, record.signature), bytes.fromhex(proof)
        )
    except ValueError:
        is_verified = False
    if not is_verified:
        raise Refusal(
            "bad_proof", f"nothing proves that {record.did} itself uses this invitation", status=403
        )
    received_token = _validate_received_token(
        token_document, issuer=record.did, subject=own.did, paths=row.asks
    )
    with transaction.atomic():
        consume_invitation(row, record.did)
        if row.granted:
            issued_token = Token.parse(row.granted)
        else:
            issued_token, _ = _ensure_delegation(record.did, row.offers, row.member_until)
            Invitation.objects.filter(pk=row.pk).update(granted=issued_token.document())
            # Only now, so that a site cannot undo a withdrawn acceptance by using its link again.
            agreement_made.send(sender=None, person=row.created_by, site_did=record.did)
        clear_agreement_end(record.did)
        _store_anchor(Anchor.Kind.REQUIRE, issued_token)
        _store_anchor(Anchor.Kind.PROVIDE, received_token)
        peer = upsert_peer(record, Peer.Via.INVITED)
        record_node_event(
            call.node, "peer", InvitedSiteJoined(str(peer)), actor=row.created_by.did, peer=peer.did
        )
        notify_of_invitation_use(row, f"The site {peer} has joined", f"/peers/{peer.pk}/")
        membership = pools.admit_pool_member(peer.did, row.pool) if row.is_shared else None
    return issued_token, membership


def refuse_outdated_joiner(did: str) -> None:
    """Refuse a site that has just joined if its release is too old, which its request does not say.

    It stays known, so that the owner here sees the reason, too. After its upgrade, it can use the same link again.
    """
    with suppress(RefusedThere, Unreachable):  # it may be behind a router; then its first hello tells
        require_supported_release(Peer.objects.get(did=did))


def terminate_agreement(call: Call, peer: Peer) -> int:
    """End the agreement with a site at once: revoke its tokens and delete its anchors; return how many tokens.

    The site is refused until it is invited again, even with tokens of third sites that would count here.
    """
    pools.require_membership_unaffected(peer)
    with transaction.atomic():
        # The link of the site may still be valid, and would let it join again.
        Invitation.objects.filter(used_by=peer.did, ended_at=None).update(ended_at=call.now)
        rows = list(TokenRow.objects.filter(subject=peer.did, context__in=("", CONTEXT), revoked_at=None))
        services.revoke_issued_tokens(rows)
        pools.end_memberships_with(peer.did)
        for anchor in Anchor.objects.filter(
            context=CONTEXT, kind__in=[Anchor.Kind.REQUIRE, Anchor.Kind.PROVIDE], token__isnull=False
        ):
            token = Token.parse(anchor.token)
            about = token.subject if anchor.kind == Anchor.Kind.REQUIRE else token.issuer
            if about == peer.did:
                anchor.delete()
        record_agreement_end(peer.did)
        record_node_event(call.node, "peer", AgreementEnded(str(peer)), actor=call.invoker.did, peer=peer.did)
        schedule_end_announcement(peer)
        peer.delete()
        reload_endpoint()
    return len(rows)


def require_valid_invitation(row: Invitation) -> None:
    """Refuse an invitation that has ended or expired, or whose creator may no longer grant what it offers."""
    if row.ended_at:
        raise Refusal("invitation_ended", "the invitation has been withdrawn", status=410)
    if row.expires_at <= timezone.now():
        raise Refusal(
            "invitation_expired", f"the invitation expired on {row.expires_at:%Y-%m-%d %H:%M} UTC", status=410
        )
    giver = row.created_by
    # A node of the site can do everything that the site can, so only a root may invite one.
    gives = (
        services.is_root(giver)
        if row.offers == [invitations.WORKER_REDEEM_CAPABILITY]
        else not _list_missing_capabilities(giver, [INVITE_COMPUTER] if row.account_id else row.offers)
    )
    if giver.is_disabled or not gives:
        text = "the person who made the invitation may no longer grant what it offers"
        raise Refusal(
            "invitation_ended", text, status=410, hint="ask an administrator of that site for another"
        )


def build_used_refusal(row: Invitation) -> Refusal:
    """Return the refusal of a link that somebody else has used."""
    at = f"{row.used_at:%Y-%m-%d %H:%M} UTC" if row.used_at else "before"
    return Refusal(
        "invitation_used",
        f"the invitation has been used by another site or computer ({at})",
        status=409,
        hint="each link works once: ask for a new one",
    )


def _send_accept_request(
    link: InvitationLink, addresses: tuple[str, ...], payload: Mapping[str, object]
) -> tuple[dict[str, Any], str]:
    """Ask the inviting site with the key of the link. Return its response, and the address that worked."""
    addresses = select_usable_addresses(
        addresses
    )  # first, because the request may expire while libp2p starts
    request = compose_link_request(link, ACCEPT, payload, reply_host=get_local_actor().handle.host)
    to = Destination(request.to, addresses, pin=link.tls)
    data, address, _ = send_with_retries(to, request.to_json(), "invoke", ACCEPT_TIMEOUT_S)
    return read_link_response(link, request, data), address


def _ensure_delegation(did: str, paths: Iterable[str], until: datetime) -> tuple[Token, bool]:
    """Return a delegation of `paths` to another site, and whether it is new: an equal one is used again."""
    wanted = tuple(paths)
    own = get_site_identity()
    for row in TokenRow.objects.filter(
        issuer=own.did,
        subject=did,
        action="delegate",
        context="",
        revoked_at=None,
        expires_at__gte=until - timedelta(seconds=1),
    ):
        held = Token.parse(row.document)
        if held.chain is None and (held.capabilities, held.topics) == (wanted, TOPICS):
            return held, False
    return services.grant_capabilities(own, did, wanted, until - timezone.now(), topics=TOPICS, depth=1), True


def _withdraw_token(token: Token, *, sent: bool) -> None:
    rows = select_token_by_key(token.key)
    if sent:
        for row in rows:
            services.revoke_issued_token(row)
    else:
        rows.delete()


def _validate_received_token(document: Any, *, issuer: str, subject: str, paths: Iterable[str]) -> Token:
    """Return the other site's token, if it gives what was agreed; Refusal names what is missing."""
    tokens = TokenList.from_document(document).tokens
    if len(tokens) != 1:
        raise Refusal("bad_token", f"expected one token, got {len(tokens)}")
    token = tokens[0]
    verify_token(token, now_ns=time.time_ns())
    if (
        (token.action, token.issuer, token.subject) != ("delegate", issuer, subject)
        or token.chain
        or token.audience
    ):
        raise Refusal(
            "bad_token",
            f"expected a delegation from {issuer} to {subject}, "
            f"got a token ({token.action}) from {token.issuer} to {token.subject}",
        )
    missing = tuple(
        Reason("capability", f"{path} is missing", needed=path)
        for path in paths
        if not covered(token.capabilities, (path,))
    )
    if missing:
        missing_paths = ", ".join(reason.needed for reason in missing)
        raise Refusal("bad_token", f"the token does not cover {missing_paths}", reasons=missing)
    return token


def _validate_received_membership(document: object, link: InvitationLink) -> Membership:
    membership = Membership.parse(document, site_did=get_site_identity().did, now_ns=time.time_ns())
    if membership.inviter_did != link.did:
        raise Refusal(
            "bad_token", f"expected a membership from {link.did}, got one from {membership.token.issuer}"
        )
    return membership


def _store_anchor(kind: str, token: Token) -> None:
    Anchor.objects.get_or_create(
        context=CONTEXT,
        kind=kind,
        key=token.key,
        defaults={
            "token": token.document(),
            "scope": AnchorScope.PAIR,
            "expires_at": ns_to_datetime(token.expires_ns),
        },
    )
