"""Agreements: what this site and each peer may do at each other, by their own agreement or in a shared pool."""

import time
from collections.abc import Iterable
from typing import Any

from capabilities.anchor.rules.agreements import AnchorScope
from capabilities.anchor.rules.context import CapabilityContext
from capabilities.rules.times import ns_to_datetime
from capabilities.selectors import get_site_context
from capabilities.token.rules.access_check import check_local_access
from capabilities.token.rules.chains import allows_delegation, covered
from capabilities.token.rules.tokens import Token
from node.models import Peer
from node.peers.rules.invitations import describe_site_capability
from node.peers.rules.membership import MEMBER_CAPABILITIES
from node.peers.selectors.pools import list_fellow_members, load_own_memberships
from node.permissions.presented_tokens import list_presented_tokens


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
    own_memberships = load_own_memberships()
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
