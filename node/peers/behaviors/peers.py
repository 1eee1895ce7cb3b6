"""Behaviors of peers: list them, connect, ping, and send them messages."""

import json
import math
from collections.abc import Mapping
from types import MappingProxyType
from typing import Any, Literal, TypedDict

from pydantic import Field

from capabilities.config.numbers import NUMBERS
from capabilities.key.rules.did import decode_did_key
from capabilities.rules.refusal import Refusal
from node.actors.registry import Call, behavior
from node.actors.rules.envelope import Envelope
from node.actors.rules.handle import EMPTY
from node.actors.rules.message import Empty, Message
from node.actors.rules.shapes import Shaped
from node.guests.agreement_selectors import GuestAccount, list_guest_accounts
from node.models import Peer
from node.peers.rules.addresses import RecordDocument
from node.peers.rules.delivery import Unreachable
from node.peers.rules.endpoint import ConnectionStatus
from node.peers.rules.host_view import ConnectedPeer, DhtRow, HostState, ScoreRow
from node.peers.selectors.agreements import describe_indirect_access
from node.peers.selectors.live_status import find_peer_connection
from node.peers.services import broadcasts, connections, hello, sending
from node.peers.services import host as network_view
from node.peers.services.broadcasts import BroadcastReply
from node.peers.services.endpoint import read_endpoint_status
from node.peers.services.peers import issue_own_address_record
from node.status.behaviors import DidDocument

EXPIRY = Field(
    NUMBERS.envelope_expiry_s,
    alias="Timeout",
    gt=0,
    le=NUMBERS.envelope_max_ahead_s,
    description="Seconds until the message expires.",
)


class PeerEntry(TypedDict):
    """A known site, and how this one reaches it."""

    did: str
    host: str
    state: str
    reach: str
    offline: bool
    agreement_ended: bool
    via: str
    path: str
    rtt_ms: float | None
    score: float | None
    last_seen: str | None
    name: str
    version: str
    addresses: list[str]
    known_by: str
    indirect_access: str
    connected: bool
    topics: list[str]
    since: str
    last_error: str
    clock_offset_ms: int | None


class PeersListRequest(Message):
    """The page of the list."""

    limit: int = Field(1000, alias="Limit", ge=1, le=1000)
    offset: int = Field(0, alias="Offset", ge=0)


class PeersListResponse(Message):
    """The sites that are known here, by name; `Total` counts all of them."""

    peers: list[Shaped[PeerEntry]] = Field(alias="Peers")
    total: int = Field(alias="Total")
    accounts: list[GuestAccount] = Field(
        default_factory=list,
        alias="Accounts",
        description="All guests that have an account instead of a site.",
    )


class PeerAddrInfoResponse(Message):
    """The identity and the addresses of this site, as other sites see them."""

    id: str
    listen_addr: str = Field(alias="listen_addr", description="Addresses, joined by commas.")
    did: DidDocument = Field(alias="DID")
    record: Shaped[RecordDocument] = Field(alias="Record", description="The signed address record.")
    network: Shaped[HostState] = Field(
        alias="Network", description="The libp2p host: state (up, down, failed or off) and detail."
    )


class ConnectRequest(Message):
    """The site to connect to."""

    address: str = Field(
        alias="Address",
        max_length=1024,
        description="https:// address, multiaddr with /p2p/, DID, peer id or name.",
    )


class ConnectResponse(Message):
    """CONNECTED, or FAILED with the reason and the step."""

    status: str = Field(alias="Status", description="CONNECTED or FAILED.")
    error: str | None = Field(None, alias="Error")
    step: str | None = Field(
        None,
        alias="Step",
        description="The step that failed: address, resolve, connect, tls, protocol, http, answer, clock or refused.",
    )
    hint: str | None = Field(None, alias="Hint")
    did: str | None = Field(None, alias="DID")
    rtt: float | None = Field(None, alias="RTT", description="Milliseconds.")


class PingRequest(Message):
    """The site to ping."""

    host: str = Field("", alias="Host", description="DID, peer id, name or address.")


class PingResponse(Message):
    """The round trip, or an error."""

    error: str | None = Field(None, alias="Error")
    rtt: int | None = Field(None, alias="RTT", description="Whole milliseconds, rounded up.")
    rtt_ms: float | None = Field(None, alias="RTTMilliseconds", description="The same, with a decimal.")
    clock: str | None = Field(
        None, alias="Clock", description="How far the clocks differ, if that is too much."
    )
    revocations: int = Field(0, alias="Revocations", description="How many revocations were new here.")


class InvokeRequest(Message):
    """A behavior of another site, invoked as this site's node."""

    dest: str = Field(alias="Dest", description="DID, peer id, handle, name or address.")
    behavior: str = Field(alias="Behavior", max_length=1024)
    payload: dict[str, Any] = Field(default_factory=dict, alias="Payload")
    timeout_s: float = EXPIRY


class InvokeResponse(Message):
    """The verified response of the other site."""

    did: str = Field(alias="DID")
    address: str = Field(alias="Address")
    rtt: float = Field(alias="RTT", description="Milliseconds.")
    payload: Any = Field(None, alias="Payload")


class DeliverRequest(Message):
    """A signed envelope as JSON text, because its signature would not survive another encoding."""

    dest: str = Field("", alias="Dest", description="Default: the receiver that the envelope names.")
    verb: Literal["send", "invoke", "broadcast"] = Field("invoke", alias="Verb")
    envelope: str = Field(alias="Envelope", max_length=NUMBERS.envelope_max_bytes)
    timeout_s: float = EXPIRY


class DeliverResponse(Message):
    """The response as it came from the address. The caller verifies it."""

    address: str = Field(alias="Address")
    reply: Any = Field(None, alias="Reply")


class BroadcastRequest(Message):
    """A broadcast from this site's node to every known site."""

    behavior: str = Field(alias="Behavior", max_length=1024)
    topic: str = Field(alias="Topic", max_length=1024)
    payload: dict[str, Any] = Field(default_factory=dict, alias="Payload")
    timeout_s: float = EXPIRY


class BroadcastResponse(Message):
    """The outcome at each site."""

    replies: list[Shaped[BroadcastReply]] = Field(
        alias="Replies",
        description="did, name, outcome (delivered, refused, unreachable), and payload or problem.",
    )


class PeersDhtResponse(Message):
    """The routing table of the DHT."""

    peers: list[Shaped[DhtRow]] = Field(
        alias="Peers", description="The id of each peer, its addresses and when it was last heard of."
    )


class PeerScoreResponse(Message):
    """The scores that the libp2p host gives to peers for their gossip."""

    score: Shaped[dict[str, ScoreRow]] = Field(
        alias="Score", description="By peer id: the score, its reasons and its meaning."
    )


def build_peer_entry(
    peer: Peer,
    live: ConnectedPeer | None = None,
    endpoint_connections: Mapping[str, ConnectionStatus] = MappingProxyType({}),
    indirect_access: str = "",
) -> PeerEntry:
    """Return the entry of a known site in the list. `live`: its connection, as the libp2p host sees it."""
    connection = find_peer_connection(peer, live, endpoint_connections)
    return {
        "did": peer.did,
        "host": peer.shown_address,
        "state": peer.state,
        "reach": peer.state,
        "offline": peer.is_offline,
        "agreement_ended": peer.agreement_ended_at is not None,
        "via": peer.way,
        "path": connection.path,
        "rtt_ms": connection.rtt_ms,
        "score": live["score"] if live else None,
        "last_seen": peer.last_seen_at.isoformat() if peer.last_seen_at else None,
        "name": peer.name,
        "version": peer.version,
        "addresses": peer.addresses,
        "known_by": peer.via,
        "indirect_access": indirect_access,
        "connected": bool(live),
        "topics": live["topics"] if live else [],
        "since": peer.since.isoformat(),
        "last_error": _describe_peer_error(peer),
        "clock_offset_ms": peer.clock_offset_ms,
    }


def _describe_peer_error(peer: Peer) -> str:
    if refusal := peer.release_refusal:
        return refusal.detail
    return peer.last_error if peer.state == "unreachable" else ""


@behavior("/dms/node/peers/list", request=PeersListRequest, response=PeersListResponse)
def peers_list(call: Call, request: PeersListRequest) -> PeersListResponse:
    """List the sites that are known here, whether they answer, and how they are reached."""
    live = network_view.fetch_connected_peers()
    page = Peer.objects.all()[request.offset : request.offset + request.limit]
    ids = {peer: decode_did_key(peer.did).peer_id() for peer in page}
    endpoint_connections, indirect_access = read_endpoint_status().connections, describe_indirect_access()
    return PeersListResponse(
        peers=[
            build_peer_entry(peer, live.get(peer_id), endpoint_connections, indirect_access.get(peer.did, ""))
            for peer, peer_id in ids.items()
        ],
        total=Peer.objects.count(),
        accounts=list_guest_accounts(call.now),
    )


@behavior("/dms/node/peers/self", request=Empty, response=PeerAddrInfoResponse)
def peers_self(call: Call, request: Empty) -> PeerAddrInfoResponse:
    """Show the identity and the addresses of this site, as other sites see them, with those of its libp2p host."""
    record = issue_own_address_record()
    return PeerAddrInfoResponse(
        id=call.node.peer_id,
        listen_addr=",".join(record.addresses),
        did=DidDocument(uri=record.did),
        record=record.document(),
        network=network_view.read_p2p_host_state(),
    )


@behavior("/dms/node/peers/dht", request=Empty, response=PeersDhtResponse)
def peers_dht(call: Call, request: Empty) -> PeersDhtResponse:
    """List the peers in the routing table of the DHT."""
    return PeersDhtResponse(peers=network_view.fetch_p2p_host_table("dht", []))


@behavior("/dms/node/peers/score", request=Empty, response=PeerScoreResponse)
def peers_score(call: Call, request: Empty) -> PeerScoreResponse:
    """Show how peers have behaved in gossip, as a score, and what follows from it."""
    return PeerScoreResponse(score=network_view.fetch_p2p_host_table("score", {}))


@behavior(
    "/dms/node/peers/connect",
    request=ConnectRequest,
    response=ConnectResponse,
    changes=True,
    audit="connect to the site {Address}",
)
def peers_connect(call: Call, request: ConnectRequest) -> ConnectResponse:
    """Connect to a site by its address, DID or peer id, and make it known here if it allows that."""
    try:
        connection = connections.connect_to_site(request.address)
    except Refusal as refusal:
        return ConnectResponse(
            status="FAILED",
            error=refusal.detail,
            step=connections.get_failed_step(refusal),
            hint=refusal.hint or None,
        )
    return ConnectResponse(status="CONNECTED", did=connection.did, rtt=round(connection.rtt_ms, 1))


@behavior("/dms/node/peers/ping", request=PingRequest, response=PingResponse)
def peers_ping(call: Call, request: PingRequest) -> PingResponse:
    """Say hello to another site: measure the round trip, compare the clocks and fetch its revocations."""
    if not request.host:
        return PingResponse(error="host is empty")
    try:
        to = sending.resolve_peer_destination(request.host)
        if to.is_own_site:
            return PingResponse(error="cannot ping self")
        if to.peer is None:
            response = sending.invoke_peer(to, hello.HELLO, None, timeout_s=NUMBERS.peer_hello_timeout_s)
            return PingResponse(rtt=math.ceil(response.rtt_ms), rtt_ms=round(response.rtt_ms, 1))
        greeting = hello.greet_peer(to.peer, to)
    except Refusal as refusal:
        return PingResponse(error=refusal.detail)
    return PingResponse(
        rtt=math.ceil(greeting.rtt_ms),
        rtt_ms=round(greeting.rtt_ms, 1),
        clock=greeting.clock or None,
        revocations=greeting.revocations,
    )


@behavior(
    "/dms/node/peers/invoke",
    request=InvokeRequest,
    response=InvokeResponse,
    changes=True,
    audit="call {Behavior} at another site",
)
def peers_invoke(call: Call, request: InvokeRequest) -> InvokeResponse:
    """Invoke a behavior of another site as this site's node, and return the response."""
    to = sending.resolve_peer_destination(request.dest)
    response = sending.invoke_peer(to, request.behavior, request.payload, timeout_s=request.timeout_s)
    return InvokeResponse(
        did=response.did, address=response.address, rtt=round(response.rtt_ms, 1), payload=response.payload
    )


@behavior(
    "/dms/node/peers/deliver",
    request=DeliverRequest,
    response=DeliverResponse,
    changes=True,
    audit="deliver a message to another site",
)
def peers_deliver(call: Call, request: DeliverRequest) -> DeliverResponse:
    """Deliver an envelope that is already signed to another site, and return the response unchanged."""
    data = request.envelope.encode()
    envelope = Envelope.parse(data)
    if not request.dest and envelope.to == EMPTY:
        raise Refusal("bad_destination", "the envelope names no receiver", hint="give Dest")
    to = sending.resolve_peer_destination(request.dest or envelope.to.did or envelope.to.id_did)
    with sending.recording_failure(to):
        response, address, _ = sending.send_with_retries(to, data, request.verb, request.timeout_s)
    try:
        return DeliverResponse(address=address, reply=json.loads(response))
    except ValueError:
        raise Unreachable("http", f"{address} does not answer like a DMS site", address=address) from None


@behavior(
    "/dms/node/peers/broadcast",
    request=BroadcastRequest,
    response=BroadcastResponse,
    changes=True,
    audit="send {Behavior} to all known sites",
)
def peers_broadcast(call: Call, request: BroadcastRequest) -> BroadcastResponse:
    """Send a broadcast as this site's node to every known site, and return their responses."""
    replies = broadcasts.broadcast_to_peers(
        request.behavior, request.topic, request.payload, timeout_s=request.timeout_s
    )
    return BroadcastResponse(replies=replies)
