"""Behaviors that invite and join sites, check the connections to them, and end an agreement."""

from collections.abc import Iterable
from datetime import timedelta
from typing import Any

from pydantic import BaseModel, Field

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import not_found
from capabilities.rules.times import DAY_S
from capabilities.token.rules.token_format import TokenDocument, TokenListDocument
from capabilities.token.rules.tokens import TokenList
from node.actors.registry import Call, behavior
from node.actors.rules.message import Empty, Message
from node.actors.rules.shapes import Shaped
from node.guests.agreement_selectors import find_guest_agreement
from node.guests.agreements import end_guest_agreement
from node.models import Invitation, Onboarding, Peer
from node.peers.rules import invitations
from node.peers.rules.addresses import RecordDocument, describe_clock_offset
from node.peers.rules.endpoint import ConnectionMode
from node.peers.rules.invitations import InvitationLink
from node.peers.rules.reachability import list_link_warnings
from node.peers.selectors.agreements import find_foreign_inviter, list_fellow_members
from node.peers.selectors.machines import find_site
from node.peers.services import connections
from node.peers.services import invitations as joining
from node.peers.services.connections import check_connections
from node.peers.services.endings import ENDED, accept_agreement_end
from node.peers.services.endpoint import load_endpoint_settings, read_endpoint_status
from node.peers.services.peers import issue_own_address_record
from node.selectors import invitations_visible_to, peers_visible_to
from node.site.selectors import load_site_settings

NEEDS_ONBOARDING = Field(
    False, alias="NeedsOnboarding", description="The other site may run work here, but no machine is offered."
)


IS_SHARED = Field(False, alias="Shared", description="The joining site becomes a member of a shared pool.")


class Given(BaseModel):
    """A capability and its meaning in words."""

    path: str
    words: str


class InviteRequest(Message):
    """The rights of each site on the other. Every invitation also includes hello and news of revocations."""

    can: list[str] = Field(
        default_factory=list,
        alias="Can",
        max_length=32,
        description="The behaviors that the other site may call here.",
    )
    want: list[str] = Field(
        default_factory=list,
        alias="Want",
        max_length=32,
        description="The behaviors that this site may call there.",
    )
    days: float = Field(
        NUMBERS.invitation_lifetime_s / DAY_S,
        alias="Days",
        gt=0,
        le=365,
        description="Days for which the link is valid.",
    )
    member_days: float = Field(
        NUMBERS.membership_lifetime_s / DAY_S,
        alias="MemberDays",
        gt=0,
        le=3650,
        description="Days for which the agreement lasts.",
    )
    is_shared: bool = Field(
        False,
        alias="Shared",
        description="Invite the site into this site's shared pool, whose members may all run work at each other.",
    )
    note: str = Field("", alias="Note", max_length=100, description="The site or person that is invited.")


class InviteResponse(Message):
    """The new invitation with its link, which is shown only this once."""

    id: int = Field(alias="ID")
    link: str = Field(alias="Link")
    expires_at: str = Field(alias="ExpiresAt")
    until: str = Field(alias="Until", description="When the agreement ends.")
    they: list[Given] = Field(alias="They", description="The rights of the other site here.")
    we: list[Given] = Field(alias="We", description="The rights of this site there.")
    warnings: list[str] | None = Field(
        None, alias="Warnings", description="Reasons that may keep the other site from joining."
    )
    needs_onboarding: bool = NEEDS_ONBOARDING
    is_shared: bool = IS_SHARED
    admits_guest: bool = Field(
        False,
        alias="AdmitsGuest",
        description="A computer without a site can use the link, too, and gets a guest account.",
    )
    members: list[str] = Field(
        default_factory=list, alias="Members", description="The names of the other sites in that pool."
    )


class InviteEndRequest(Message):
    """The invitation to withdraw."""

    id: int = Field(alias="ID")


class InviteEndResponse(Message):
    """The invitation and its state now."""

    id: int = Field(alias="ID")
    state: str = Field(alias="State")


class LinkRequest(Message):
    """An invitation link."""

    link: str = Field(alias="Link", max_length=16_384)


class PreviewResponse(Message):
    """The site that invites, and what each site may do on the other."""

    did: str = Field(alias="DID")
    name: str = Field(alias="Name")
    addresses: list[str] = Field(alias="Addresses")
    has_endpoint: bool = Field(
        False, alias="HasEndpoint", description="That site can be reached through home routers."
    )
    expires_at: str = Field(alias="ExpiresAt")
    until: str = Field(alias="Until")
    we: list[Given] = Field(alias="We", description="The rights of this site there.")
    they: list[Given] = Field(alias="They", description="The rights of that site here.")
    is_shared: bool = IS_SHARED


class JoinResponse(PreviewResponse):
    """The site that this one has joined. Both now hold the tokens of the agreement."""

    needs_onboarding: bool = NEEDS_ONBOARDING
    clock: str | None = Field(
        None, alias="Clock", description="How far the clocks differ, if that is too much."
    )
    warnings: list[str] | None = Field(
        None,
        alias="Warnings",
        description="Each direction in which the sites cannot connect, with its effect and its fix.",
    )


class AcceptRequest(Message):
    """The record and the token of the joining site, in a message signed with the key of the link."""

    record: dict[str, Any] = Field(alias="Record", description="The joining site's signed address record.")
    token: dict[str, Any] = Field(alias="Token", description="A token list: what this site may do there.")
    proof: str = Field(alias="Proof", max_length=512, description="Hex signature that proves who joins.")


class AcceptResponse(Message):
    """The record of the inviting site, and its token for the joining one."""

    record: Shaped[RecordDocument] = Field(alias="Record")
    token: Shaped[TokenListDocument] = Field(alias="Token")
    membership: Shaped[TokenDocument] | None = Field(
        None,
        alias="Membership",
        description="The token that makes the joining site a member of a shared pool.",
    )


class PeerEndRequest(Message):
    """The site or guest account whose agreement ends."""

    did: str = Field(alias="DID", description="DID, or the name of a known site or a guest account.")


class PeerEndResponse(Message):
    """The site or guest account, and the number of its tokens that were revoked."""

    did: str = Field(alias="DID")
    revoked: int = Field(alias="Revoked")
    invited_by: str | None = Field(
        None,
        alias="InvitedBy",
        description="The site that has invited it into a shared pool, where the other members still accept it.",
    )


def describe_granted_paths(paths: Iterable[str]) -> list[Given]:
    """Return the paths with their meaning in words."""
    return [Given(path=path, words=invitations.describe_site_capability(path)) for path in paths]


def _needs_onboarding(granted_paths: Iterable[str]) -> bool:
    return invitations.POOL in granted_paths and not Onboarding.objects.exists()


@behavior(
    "/dms/node/peers/invite",
    request=InviteRequest,
    response=InviteResponse,
    changes=True,
    audit="invite a site[: {Note}]",
)
def peers_invite(call: Call, request: InviteRequest) -> InviteResponse:
    """Create a link with which one other site joins this one; it says what each site may do on the other."""
    row, link = joining.invite_site(
        call,
        can=request.can,
        want=request.want,
        lifetime=timedelta(days=request.days),
        agreement_lifetime=timedelta(days=request.member_days),
        note=request.note,
        is_shared=request.is_shared,
    )
    mode = ConnectionMode(load_site_settings().connection_mode)
    return InviteResponse(
        id=row.pk,
        link=link.text(),
        expires_at=row.expires_at.isoformat(),
        until=row.member_until.isoformat(),
        warnings=list_link_warnings(link, mode, may_consent=call.is_root) or None,
        needs_onboarding=_needs_onboarding(link.offers),
        is_shared=link.is_shared,
        admits_guest=row.admits_guest,
        members=sorted(str(member.peer) for member in list_fellow_members() if member.pool == row.pool),
        they=describe_granted_paths(link.offers),
        we=describe_granted_paths(link.asks),
    )


@behavior(
    "/dms/node/peers/invite/end",
    request=InviteEndRequest,
    response=InviteEndResponse,
    changes=True,
    audit="withdraw an invitation of a site",
)
def peers_invite_end(call: Call, request: InviteEndRequest) -> InviteEndResponse:
    """Withdraw an invitation that nobody has used."""
    row: Invitation | None = invitations_visible_to(call.invoker).filter(pk=request.id).first()
    if row is None:
        raise not_found("invitation", request.id)
    joining.withdraw_site_invitation(call, row)
    row.refresh_from_db()
    return InviteEndResponse(id=row.pk, state=row.state)


def _build_preview(link: InvitationLink) -> dict[str, Any]:
    return {
        "did": link.did,
        "name": link.name,
        "addresses": list(link.addresses),
        "is_shared": link.is_shared,
        "has_endpoint": link.endpoint is not None,
        "expires_at": invitations.format_ns_as_utc(link.expires_ns),
        "until": invitations.format_ns_as_utc(link.until_ns),
        "we": describe_granted_paths(link.offers),
        "they": describe_granted_paths(link.asks),
    }


@behavior("/dms/node/peers/join/preview", request=LinkRequest, response=PreviewResponse)
def peers_join_preview(call: Call, request: LinkRequest) -> PreviewResponse:
    """Show who invites with a link and what each site would get; this changes nothing and contacts nobody."""
    return PreviewResponse(**_build_preview(joining.parse_site_invitation(request.link)))


@behavior(
    "/dms/node/peers/join",
    request=LinkRequest,
    response=JoinResponse,
    changes=True,
    audit="join another site",
)
def peers_join(call: Call, request: LinkRequest) -> JoinResponse:
    """Join the site that made a link; each site may then do on the other what the link says."""
    joined = joining.join_peer_site(call, request.link)
    link = InvitationLink.parse(request.link)
    preview = _build_preview(link) | {
        "name": joined.peer.name,
        "needs_onboarding": _needs_onboarding(link.asks),
    }
    warnings = [str(check.problem) for check in check_connections([joined.peer]) if check.problem]
    return JoinResponse(**preview, clock=_describe_clock(joined.peer), warnings=warnings or None)


def _describe_clock(peer: Peer) -> str | None:
    return describe_clock_offset(peer.clock_offset_ms) or None


@behavior(
    "/dms/node/peers/accept",
    request=AcceptRequest,
    response=AcceptResponse,
    changes=True,
    audit="join this site",
)
def peers_accept(call: Call, request: AcceptRequest) -> AcceptResponse:
    """Accept the site that uses an invitation of this one; only the key in the link may call this."""
    token, membership = joining.accept_joining_site(call, request.record, request.token, request.proof)
    joining.refuse_outdated_joiner(token.subject)
    return AcceptResponse(
        record=issue_own_address_record().document(),
        token=TokenList((token,)).document(),
        membership=membership.token.document() if membership else None,
    )


@behavior(
    "/dms/node/peers/end",
    request=PeerEndRequest,
    response=PeerEndResponse,
    changes=True,
    audit="end the agreement with {DID:site}",
)
def peers_end(call: Call, request: PeerEndRequest) -> PeerEndResponse:
    """End the agreement with another site or a guest account: its tokens are revoked at once, and its work stops."""
    if agreement := find_guest_agreement(request.did):
        revoked = end_guest_agreement(agreement, call.now, by=call.invoker)
        return PeerEndResponse(did=agreement.identity.did, revoked=revoked)
    named = find_site(request.did)
    peer = peers_visible_to(call.invoker).filter(pk=named.pk).first() if named else None
    if peer is None:
        raise not_found("site", request.did)
    invited_by = find_foreign_inviter(peer)
    return PeerEndResponse(
        did=peer.did, revoked=joining.terminate_agreement(call, peer), invited_by=invited_by
    )


@behavior(ENDED, request=Empty, response=Empty, outlasts_agreement=True)
def receive_agreement_end(call: Call, request: Empty) -> Empty:
    """Say that the sending site has ended its agreement with this one."""
    accept_agreement_end(call.invoker.did)
    return Empty()


class CallbackResponse(Message):
    """The outcome of a callback."""

    reached: bool = Field(
        alias="Reached", description="Whether the answering site has reached the asking one."
    )


class CheckedEndpoint(Message):
    """This site's iroh endpoint."""

    mode: str = Field(alias="Mode", description="anywhere, direct or off; empty if nobody has chosen yet.")
    state: str = Field(alias="State", description="off, starting, up or down.")
    detail: str = Field(alias="Detail", description="Why the endpoint is down.")
    relay: str = Field(alias="Relay", description="The URL of the endpoint's relay; empty without one.")
    addresses: list[str] = Field(alias="Addresses", description="The UDP addresses of the endpoint.")


class CheckedSite(Message):
    """The connection to a pooled site."""

    did: str = Field(alias="DID")
    name: str = Field(alias="Name")
    outgoing: bool = Field(alias="Outgoing", description="Whether this site reaches the other one.")
    incoming: bool | None = Field(
        None, alias="Incoming", description="Whether the other site reaches this one; missing if not known."
    )
    via: str = Field(alias="Via", description="The transport to the other site: https, iroh or libp2p.")
    relayed: bool | None = Field(
        None,
        alias="Relayed",
        description="Whether the iroh connection uses a relay; missing for other transports.",
    )
    rtt_ms: float | None = Field(None, alias="RTT", description="Milliseconds.")
    problem: str = Field("", alias="Problem", description="The fault of the connection; empty without one.")
    effect: str = Field("", alias="Effect", description="The work that fails because of the problem.")
    hint: str = Field("", alias="Hint", description="How to fix the problem.")


class ConnectionsCheckResponse(Message):
    """The state of the endpoint, and the connection to each pooled site."""

    endpoint: CheckedEndpoint = Field(alias="Endpoint")
    sites: list[CheckedSite] = Field(alias="Sites")


@behavior(connections.CALLBACK, request=Empty, response=CallbackResponse)
def callback(call: Call, request: Empty) -> CallbackResponse:
    """Call the sending site at its known addresses, and return whether it was reached."""
    return CallbackResponse(reached=connections.call_back(call.invoker.did))


@behavior("/dms/node/peers/check", request=Empty, response=ConnectionsCheckResponse)
def peers_check(call: Call, request: Empty) -> ConnectionsCheckResponse:
    """Check the connection to each pooled site in both directions, and show the state of the iroh endpoint."""
    checks = connections.check_connections(connections.list_pooled_peers())
    status = read_endpoint_status()
    sites = []
    for check in checks:
        peer, problem = check.peer, check.problem
        connection = status.connections.get(peer.endpoint_key) if peer.way == "iroh" else None
        sites.append(
            CheckedSite(
                did=peer.did,
                name=str(peer),
                outgoing=check.outgoing,
                incoming=check.incoming,
                via=peer.way,
                relayed=not connection.is_direct if connection else None,
                rtt_ms=connection.rtt_ms if connection else peer.rtt_ms,
                problem=problem.detail if problem else "",
                effect=problem.effect if problem else "",
                hint=problem.hint if problem else "",
            )
        )
    endpoint = CheckedEndpoint(
        mode=load_endpoint_settings().mode,
        state=status.state,
        detail=status.detail,
        relay=status.address.relay_url if status.address else "",
        addresses=list(status.address.direct_addresses) if status.address else [],
    )
    return ConnectionsCheckResponse(endpoint=endpoint, sites=sites)
