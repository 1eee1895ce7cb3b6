"""The shared pools of this site, and their other members."""

import time
from collections import defaultdict

from capabilities.anchor.rules.agreements import AnchorScope
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from capabilities.selectors import get_site_context
from node.models import Peer, PoolMember
from node.peers.rules.membership import Membership
from node.peers.selectors.names import derive_peer_identity_name
from node.permissions.presented_tokens import list_presented_tokens


def load_own_memberships(*, with_expired: bool = False) -> dict[str, Membership]:
    """Return this site's memberships that nobody has withdrawn, by the DID of the pool."""
    context, now_ns = get_site_context(), time.time_ns()
    memberships = [
        Membership(token)
        for token in context.anchors.provide
        if context.agreements.get_scope(token) is AnchorScope.POOL
        and context.ended.isdisjoint(token.issuers)
        and (with_expired or token.expires_ns > now_ns)
    ]
    return {membership.pool_did: membership for membership in memberships}


def list_fellow_members() -> list[PoolMember]:
    """Return the other members of this site's pools whose membership has not expired."""
    pools = load_own_memberships()
    if not pools:
        return []
    return list(
        PoolMember.objects.unexpired()
        .filter(pool__in=pools)
        .select_related("peer")
        .defer("record", "peer__record")
    )


def list_common_pools(site_did: str) -> set[str]:
    """Return the DIDs of the pools that this site shares with another one."""
    own_pools = set(load_own_memberships())
    if not own_pools or not site_did:
        return set()
    pools = set(PoolMember.objects.filter(peer__did=site_did).values_list("pool", flat=True))
    if not own_pools <= pools:
        # A new member says hello with its token before its record arrives.
        pools |= {Membership(token).pool_did for token in list_presented_tokens([site_did])[site_did]}
    return own_pools & pools


def list_private_partners() -> set[str]:
    """Return the DIDs of the sites of which third sites must not learn: those with only an agreement of their own."""
    context = get_site_context()
    anchors = context.anchors.require
    partners = {
        anchor.subject for anchor in anchors if context.agreements.get_scope(anchor) is AnchorScope.PAIR
    }
    delegators = {
        anchor.subject for anchor in anchors if context.agreements.get_scope(anchor) is AnchorScope.ANY
    }
    members = set(PoolMember.objects.values_list("peer__did", flat=True))
    return (partners | context.ended) - delegators - members - context.roots


def find_pool_to_extend() -> Membership | None:
    """Return the membership to which a new shared invitation belongs; None if it founds a pool.

    Raise Refusal if the site may not extend its pool, or if it is unclear which one is meant.
    """
    populated = {member.pool for member in list_fellow_members()}
    memberships = [
        own for own in load_own_memberships().values() if own.inviter_did or own.pool_did in populated
    ]
    candidates = [own for own in memberships if not own.inviter_did] or memberships
    if len(candidates) > 1:
        raise Refusal(
            "several_pools",
            f"this site is a member of {' and '.join(map(describe_pool, candidates))}",
            status=409,
            hint="ask another member of the pool that you mean to invite the site",
        )
    if candidates and not candidates[0].can_invite:
        founder = derive_peer_identity_name(candidates[0].founder_did)
        raise Refusal(
            "too_much",
            f"too many invitations lie between {founder} and this site for another one",
            status=409,
            hint=f"ask {founder} to run `{DMS} machines invite --pool --shared`",
        )
    return next(iter(candidates), None)


def find_foreign_inviter(peer: Peer) -> str | None:
    """Return the name of the third site that has invited a fellow member, and can therefore remove it for everybody."""
    own_memberships = load_own_memberships()
    for member in peer.memberships.unexpired().filter(pool__in=own_memberships):
        own, inviter_did = own_memberships[member.pool], member.membership.inviter_did
        if inviter_did not in ("", own.site_did) and peer.did not in own.token.issuers:
            return derive_peer_identity_name(inviter_did)
    return None


def describe_indirect_access() -> dict[str, str]:
    """Return for each site that may work here without, or beside, an agreement of its own why it may, by DID."""
    partners_by_guest: dict[str, list[str]] = defaultdict(list)
    for guest_did, partner_did in sorted(get_site_context().agreements.admitted):
        partners_by_guest[guest_did].append(derive_peer_identity_name(partner_did))
    pool_names = {pool_did: describe_pool(own) for pool_did, own in load_own_memberships().items()}
    return {
        **{
            did: f"may use the agreement with {' or '.join(names)}"
            for did, names in partners_by_guest.items()
        },
        **{
            member.peer.did: f"in {pool_names[member.pool]}"
            for member in list_fellow_members()
            if member.pool in pool_names
        },
    }


def describe_pool(membership: Membership) -> str:
    """Return the name of a pool, which is that of its founder."""
    if membership.founder_did == get_site_context().did:
        return "the shared pool of this site"
    return f"the shared pool of {derive_peer_identity_name(membership.founder_did)}"
