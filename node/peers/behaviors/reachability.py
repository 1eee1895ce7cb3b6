"""Behaviors that check the connections between sites."""

from pydantic import Field

from node.actors.registry import Call, behavior
from node.actors.rules.message import Empty, Message
from node.peers.services import reachability
from node.peers.services.endpoint import load_endpoint_settings, read_endpoint_status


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


@behavior(reachability.CALLBACK, request=Empty, response=CallbackResponse)
def callback(call: Call, request: Empty) -> CallbackResponse:
    """Call the sending site at its known addresses, and return whether it was reached."""
    return CallbackResponse(reached=reachability.call_back(call.invoker.did))


@behavior("/dms/node/peers/check", request=Empty, response=ConnectionsCheckResponse)
def peers_check(call: Call, request: Empty) -> ConnectionsCheckResponse:
    """Check the connection to each pooled site in both directions, and show the state of the iroh endpoint."""
    checks = reachability.check_connections(reachability.list_pooled_peers())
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
