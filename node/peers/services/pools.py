"""Shared pools: founding one, admitting and renewing members, and following when a membership ends."""

import time
from datetime import timedelta
from typing import Final

from django.db import transaction
from django.utils import timezone

from capabilities.anchor.contexts import add_anchors
from capabilities.anchor.rules.anchors import AnchorScope
from capabilities.key import custody
from capabilities.key.rules.keys import PrivateKey
from capabilities.models import Anchor
from capabilities.models import Token as TokenRow
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from capabilities.rules.times import NS
from capabilities.selectors import CONTEXT, get_site_context
from capabilities.services import ensure_peer_identity, revoke_issued_tokens
from capabilities.token.delegation import delegate_received_tokens
from capabilities.token.rules.tokens import Token, issue_token
from capabilities.token.waiver import waive_tokens
from node.machines.services.hardware import record_node_event
from node.models import Peer, PoolMember
from node.peers.rules.invitations import TOPICS
from node.peers.rules.membership import MEMBER_CAPABILITIES, Membership
from node.peers.selectors.agreements import describe_pool, find_agreement_expiry_ns, load_own_memberships
from node.peers.selectors.names import derive_peer_identity_name
from node.peers.services.endpoint import reload_endpoint
from node.peers.services.peers import refresh_peer_pages
from node.selectors import get_site_node
from node.statements import PoolMemberLeft

# Nobody can renew the founder's token, because the pool's key is gone.
POOL_LIFETIME: Final = timedelta(days=100 * 365)


def admit_pool_member(site_did: str, pool_did: str) -> Membership:
    """Give a site that has just joined this one its membership. Without `pool_did`, this site's own pool is meant."""
    own = load_own_memberships().get(pool_did) if pool_did else _ensure_own_pool()
    if own is None:
        raise Refusal(
            "invitation_ended",
            "the inviting site has left the shared pool of this invitation",
            status=410,
            hint="ask another member of the pool for a link",
        )
    return _ensure_membership(own, site_did)


def renew_pool_member(own: Membership, site_did: str) -> Membership | None:
    """Return the membership of a site that this one has invited, extended to the end of their agreement."""
    with transaction.atomic():
        is_invitee = find_agreement_expiry_ns(site_did) and _list_issued_memberships(site_did, own.pool_did)
        return _ensure_membership(own, site_did) if is_invitee else None


def _ensure_own_pool() -> Membership:
    if own := next((own for own in load_own_memberships().values() if not own.inviter_did), None):
        return own
    token = issue_token(
        PrivateKey.generate(),
        action="delegate",
        subject=get_site_context().did,
        capabilities=MEMBER_CAPABILITIES,
        topics=TOPICS,
        expires_ns=time.time_ns() + int(POOL_LIFETIME.total_seconds()) * NS,
    )
    store_own_membership(Membership(token))
    return Membership(token)


def _ensure_membership(own: Membership, site_did: str) -> Membership:
    expires_ns = min(own.token.expires_ns, find_agreement_expiry_ns(site_did))
    context, now_ns = get_site_context(), time.time_ns()
    if expires_ns <= now_ns:
        raise Refusal("invitation_ended", f"the agreement with {site_did} has ended", status=410)
    for _, issued in _list_issued_memberships(site_did, own.pool_did):
        if issued.token.expires_ns >= expires_ns and context.find_token_error(issued.token, now_ns) is None:
            return issued
    (token,) = delegate_received_tokens(
        CONTEXT,
        custody.node_key(),
        subject=site_did,
        capabilities=MEMBER_CAPABILITIES,
        topics=TOPICS,
        expires_ns=expires_ns,
        anchor=own.token.key,
    )
    return Membership(token)


def _list_issued_memberships(site_did: str, pool_did: str) -> list[tuple[TokenRow, Membership]]:
    rows = TokenRow.objects.filter(
        subject=site_did, context=CONTEXT, revoked_at=None, expires_at__gt=timezone.now()
    )
    issued = [(row, Membership(Token.parse(row.document))) for row in rows]
    return [(row, membership) for row, membership in issued if membership.pool_did == pool_did]


def accept_own_membership(offered: Membership) -> None:
    """Store the membership from a link, unless another site has already made this one a member of that pool.

    The sites that this one has invited rest on the earlier membership, and a founder's cannot be replaced at all.
    """
    held = load_own_memberships().get(offered.pool_did)
    if held is None or held.inviter_did == offered.inviter_did:
        store_own_membership(offered)


def store_own_membership(own: Membership) -> None:
    """Show a membership in this site's messages, and trust the other members of its pool.

    The trust ends with this site's own grant to its inviter, so that the inviter alone cannot extend it.
    """
    context = get_site_context()
    # The founder needs no anchor for that, because it has issued a link of every member's chain.
    trusted_until_ns = (
        min(own.token.expires_ns, find_agreement_expiry_ns(own.inviter_did)) if own.inviter_did else 0
    )
    is_trusted = any(
        (anchor.subject, anchor.expires_ns) == (own.pool_did, trusted_until_ns)
        for anchor in context.anchors.require
    )
    needs_trust = trusted_until_ns > time.time_ns()
    if own.token in context.anchors.provide and is_trusted == needs_trust:
        return
    require = []
    if needs_trust:
        require.append(
            context.grant(
                custody.node_key(),
                subject=own.pool_did,
                capabilities=MEMBER_CAPABILITIES,
                topics=TOPICS,
                expires_ns=trusted_until_ns,
            )
        )
    with transaction.atomic():
        ensure_peer_identity(own.pool_did, lambda _: "a shared pool")
        _delete_pool_anchors(own.pool_did)
        add_anchors(CONTEXT, require=require, provide=(own.token,), scope=AnchorScope.POOL)


def _map_pool_anchors() -> dict[int, str]:
    """Return the DID of the pool of each anchor that belongs to one, by the anchor's primary key."""
    rows = Anchor.objects.filter(context=CONTEXT, scope=AnchorScope.POOL).values_list("pk", "kind", "token")
    tokens = ((pk, kind, Token.parse(document)) for pk, kind, document in rows)
    return {
        pk: token.subject if kind == Anchor.Kind.REQUIRE else Membership(token).pool_did
        for pk, kind, token in tokens
    }


def _delete_pool_anchors(pool_did: str) -> None:
    Anchor.objects.filter(pk__in=[pk for pk, did in _map_pool_anchors().items() if did == pool_did]).delete()


def require_membership_unaffected(peer: Peer) -> None:
    """Refuse to end a mere fellow member on whose invitation this site's own membership rests."""
    for own in load_own_memberships().values():
        if peer.via == Peer.Via.POOL and peer.did in own.token.issuers:
            raise Refusal(
                "membership_rests_on_site",
                f"this site is in {describe_pool(own)} through {peer}, and would have to leave it",
                status=409,
                hint=f"to keep that site off your machines, block it: `{DMS} machines peers block {peer.did}`; "
                f"to leave the pool, end the agreement with {derive_peer_identity_name(own.inviter_did)}",
            )


def end_memberships_with(site_did: str) -> None:
    """End the memberships that rest on an agreement with a site: those that it has from this one, and the reverse.

    The revocations reach the other members through the sites that still have an agreement with this one.
    """
    with transaction.atomic():
        for own in load_own_memberships().values():
            revoke_issued_tokens(row for row, _ in _list_issued_memberships(site_did, own.pool_did))
            if site_did in own.token.issuers:
                waive_tokens([own.token], custody.node_key())
        remove_former_members()


def remove_former_members() -> None:
    """Forget the members whose membership was withdrawn, and all members of the pools that this site has left.

    A membership that has only expired allows no new work, but its work goes on, as with any other agreement.
    """
    # Read the rows first, so that a pool which this site joins meanwhile is not taken for one that it has left.
    anchors, members = _map_pool_anchors(), list(PoolMember.objects.select_related("peer").defer("record"))
    context, pools = get_site_context(), load_own_memberships(with_expired=True)
    if left := [pk for pk, pool_did in anchors.items() if pool_did not in pools]:
        Anchor.objects.filter(pk__in=left).delete()
    for member in members:
        if member.pool not in pools or context.is_withdrawn(member.membership.token):
            _remove_member(member)


def _remove_member(member: PoolMember) -> None:
    peer = member.peer
    with transaction.atomic():
        member.delete()
        record_node_event(get_site_node(), "peer", PoolMemberLeft(str(peer)), peer=peer.did)
        if peer.via == Peer.Via.POOL and not peer.memberships.exists():
            # The anchor stops the work between the two sites.
            Anchor.objects.get_or_create(context=CONTEXT, kind=Anchor.Kind.REMOVED, key=peer.did)
            # A block must outlast the membership, or the next invitation by any member would lift it.
            if peer.blocked_at is None:
                peer.delete()
                reload_endpoint()
    refresh_peer_pages()
