"""Behaviors that block peers, and that list, retry and discard undelivered messages."""

from typing import TypedDict

from pydantic import Field

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from node.actors.registry import Call, behavior
from node.actors.rules.message import Message
from node.actors.rules.shapes import Shaped
from node.guests.agreement_selectors import find_guest_agreement
from node.guests.agreements import block_guest_account, unblock_guest_account
from node.models import Outgoing, Peer
from node.peers.selectors.machines import find_site
from node.peers.services import outgoing, peers
from node.permissions.ways import WaysLeft, list_access_despite_block


class BlockRequest(Message):
    """The site to block, and the reason."""

    did: str = Field(
        alias="DID", max_length=160, description="DID, or the name of a known site or a guest account."
    )
    reason: str = Field(
        "", alias="Reason", max_length=200, description="Shown to the site when it is refused."
    )


class UnblockRequest(Message):
    """The site to unblock."""

    did: str = Field(
        alias="DID", max_length=160, description="DID, or the name of a known site or a guest account."
    )


class BlockResponse(WaysLeft):
    """The site, and whether it is blocked now."""

    did: str = Field(alias="DID")
    blocked: bool = Field(alias="Blocked")


class OutgoingRequest(Message):
    """Which messages to list."""

    state: str = Field("", alias="State", description="waiting or undelivered; empty: both.")


class OutgoingEntry(TypedDict):
    """A message that has not arrived, and `why`."""

    id: int
    did: str
    name: str
    behavior: str
    state: str
    since: str
    tries: int
    why: str
    next_try_at: str | None
    ended_at: str | None


class OutgoingResponse(Message):
    """Messages that have not arrived, the oldest first."""

    messages: list[Shaped[OutgoingEntry]] = Field(alias="Messages")


class OneOutgoing(Message):
    """The message, by its number in the list."""

    id: int = Field(alias="ID")


class Done(Message):
    """The operation is done."""

    ok: bool = Field(True, alias="OK")


def require_known_peer(name: str) -> Peer:
    """Return the known site with this DID or name; Refusal when there is none, or several."""
    if site := find_site(name):
        return site
    detail = f"no site {name[:200]!r} is known here"
    raise Refusal("not_found", detail, status=404, hint=f"{DMS} machines peers list shows their DIDs")


@behavior(
    "/dms/node/peers/block",
    request=BlockRequest,
    response=BlockResponse,
    changes=True,
    audit="block {DID:site}[: {Reason}]",
)
def peers_block(call: Call, request: BlockRequest) -> BlockResponse:
    """Block a site or a guest account: its messages are refused, and this site sends it none."""
    if agreement := find_guest_agreement(request.did):
        block_guest_account(agreement, call.now, by=call.invoker, reason=request.reason)
        return BlockResponse(did=agreement.identity.did, blocked=True)
    peer = require_known_peer(request.did)
    peers.block_peer(call, peer, request.reason)
    return BlockResponse(did=peer.did, blocked=True, ways=list_access_despite_block(peer.did))


@behavior(
    "/dms/node/peers/unblock",
    request=UnblockRequest,
    response=BlockResponse,
    changes=True,
    audit="unblock {DID:site}",
)
def peers_unblock(call: Call, request: UnblockRequest) -> BlockResponse:
    """Unblock a site or a guest account: it may do again what it was granted."""
    if agreement := find_guest_agreement(request.did):
        unblock_guest_account(agreement, call.now, by=call.invoker)
        return BlockResponse(did=agreement.identity.did, blocked=False)
    peer = require_known_peer(request.did)
    peers.unblock_peer(call, peer)
    return BlockResponse(did=peer.did, blocked=False)


@behavior("/dms/node/peers/outgoing", request=OutgoingRequest, response=OutgoingResponse)
def peers_outgoing(call: Call, request: OutgoingRequest) -> OutgoingResponse:
    """List the messages to other sites that have not arrived, whether they wait or were given up, with the reason."""
    rows = Outgoing.objects.select_related("peer").order_by("pk")
    if request.state:
        rows = rows.filter(state=request.state)
    return OutgoingResponse(messages=[_serialize_outgoing(row) for row in rows[:1000]])


def _serialize_outgoing(row: Outgoing) -> OutgoingEntry:
    return {
        "id": row.pk,
        "did": row.peer.did,
        "name": row.peer.name,
        "behavior": row.behavior,
        "state": row.state,
        "since": row.created_at.isoformat(),
        "tries": row.attempts,
        "why": row.last_error or ("not tried yet" if not row.attempts else ""),
        "next_try_at": row.next_try_at.isoformat() if row.state == Outgoing.State.WAITING else None,
        "ended_at": row.ended_at.isoformat() if row.ended_at else None,
    }


def _get_outgoing(pk: int) -> Outgoing:
    row = Outgoing.objects.select_related("peer").filter(pk=pk).first()
    if row is None:
        raise Refusal(
            "not_found",
            f"no message {pk} waits here: it has arrived, or was discarded",
            status=404,
            hint=f"{DMS} machines peers outgoing lists those that have not",
        )
    return row


@behavior(
    "/dms/node/peers/outgoing/again",
    request=OneOutgoing,
    response=Done,
    changes=True,
    audit="send a message again",
)
def peers_outgoing_again(call: Call, request: OneOutgoing) -> Done:
    """Send a message again now, whether it was given up or waits for its next try."""
    outgoing.resend_outgoing(_get_outgoing(request.id))
    return Done()


@behavior(
    "/dms/node/peers/outgoing/discard",
    request=OneOutgoing,
    response=Done,
    changes=True,
    audit="discard a message",
)
def peers_outgoing_discard(call: Call, request: OneOutgoing) -> Done:
    """Delete a message that has not arrived, so that it is not sent again."""
    outgoing.discard_outgoing(_get_outgoing(request.id))
    return Done()
