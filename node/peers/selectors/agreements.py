"""Reads the rights that this site and each peer have at each other, and the shared pools with their members."""

import time
from collections import defaultdict
from collections.abc import Iterable
from typing import Any

from capabilities.anchor.rules.anchors import AnchorScope
from capabilities.anchor.rules.context import CapabilityContext
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from capabilities.rules.times import ns_to_datetime
from capabilities.selectors import get_site_context
from capabilities.token.rules.access_check import check_local_access
from capabilities.token.rules.chains import allows_delegation, covered
from capabilities.token.rules.tokens import Token
from node.models import Peer, PoolMember
from node.peers.rules.invitations import describe_site_capability
from node.peers.rules.membership import MEMBER_CAPABILITIES, Membership
from node.peers.selectors.names import derive_peer_identity_name
from node.permissions.site_access import list_presented_tokens


def load_peer_agreements() -> dict[str, dict[str, Any]]:
    """Return for each other DID what `they` may do here, what `we` may do there, and `until` when."""
    context = get_site_context()
    by_did: dict[str, dict[str, Any]] = {}

    def add(did: str, side: str, token: Token) -> None:
        entry = by_did.setdefault(did, {"they": [], "we": [], "until": None})
        entry[side] += [(path, describe_site_capability(path)) for path in token.capabilities]
        ends = ns_to_datetime(token.expires_ns)
        entry["until"] = ends if entry["until"] is None else min(entry["until"], ends)

    for token in context.anchors.require:
        if token.issuer == context.did and context.agreements.get_scope(token) is not AnchorScope.POOL:
            add(token.subject, "they", token)
    for token in _list_received_grants(context):
        add(token.issuer, "we", token)
    own_memberships = _find_own_memberships(context)
    for member in list_fellow_members() if own_memberships else ():
        if member.peer.did not in by_did and (own := own_memberships.get(member.pool)):
            add(member.peer.did, "they", member.membership.token)
            add(member.peer.did, "we", own.token)
    return by_did


def _list_received_grants(context: CapabilityContext) -> list[Token]:
    """Return the tokens that this site holds from others, without its memberships in shared pools."""
    return [
        token
        for token in context.anchors.provide
        if token.subject == context.did and context.agreements.get_scope(token) is not AnchorScope.POOL
    ]


def find_agreement_expiry_ns(did: str) -> int:
    """Return when the rights end that this site's agreement gives another site; 0 without an agreement."""
    context = get_site_context()
    granted = (
        token for token in context.anchors.require if (token.issuer, token.subject) == (context.did, did)
    )
    return max((token.expires_ns for token in granted), default=0)


def list_third_party_access(peers: Iterable[Peer]) -> dict[str, list[tuple[str, str]]]:
    """Return what sites may do here with tokens of other sites, by DID, as a check of their messages decides it."""
    context, now_ns = get_site_context(), time.time_ns()
    return {
        did: [
            (path, describe_site_capability(path))
            for path in dict.fromkeys(path for token in presented for path in token.capabilities)
            if check_local_access(context, did, path, (), now_ns, sent=presented).allowed
        ]
        for did, presented in list_presented_tokens(peer.did for peer in peers).items()
        if presented
    }


def has_portable_delegation(path: str, now_ns: int) -> bool:
    """Say whether this site has a delegation for `path` that any site may accept, such as that of an organisation.

    Only the sites that trust its issuer know that they do.
    """
    context = get_site_context()
    return any(
        allows_delegation(
            token,
            issuer=context.did,
            audience="",
            topics=(),
            expires_ns=now_ns,
            capabilities=(path,),
            action="invoke",
        )
        for token in context.anchors.provide
        if context.agreements.get_scope(token) is AnchorScope.ANY
    )


def list_sites_allowing(path: str, now_ns: int) -> set[str]:
    """Return the DIDs of the sites that let this one call `path`."""
    context = get_site_context()
    partners = {
        token.issuer
        for token in _list_received_grants(context)
        if token.expires_ns > now_ns and covered(token.capabilities, (path,))
    }
    members = list_fellow_members() if covered(MEMBER_CAPABILITIES, (path,)) else []
    return partners | {member.peer.did for member in members}


def load_own_memberships(*, with_expired: bool = False) -> dict[str, Membership]:
    """Return this site's memberships that nobody has withdrawn, by the DID of the pool."""
    return _find_own_memberships(get_site_context(), with_expired=with_expired)


def _find_own_memberships(context: CapabilityContext, *, with_expired: bool = False) -> dict[str, Membership]:
    now_ns = time.time_ns()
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
