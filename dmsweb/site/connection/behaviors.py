"""Behaviors that show and change how pooled sites connect to this one through home routers."""

from typing import Literal

from pydantic import Field

from dmsweb.site.services import change_site_settings
from node.actors.registry import Call, behavior
from node.actors.rules.message import Empty, Message
from node.models import Peer
from node.peers.rules.consent import GET_CONNECTION, SET_CONNECTION
from node.peers.services.endpoint import load_endpoint_settings, read_endpoint_status


class ConnectionRequest(Message):
    """The owner's answer to the question of consent. A field that is left out keeps its value."""

    mode: Literal["anywhere", "direct", "off"] | None = Field(
        None, alias="Mode", description="anywhere uses relays if necessary; direct uses no third party."
    )
    relay_urls: list[str] | None = Field(
        None, alias="RelayURLs", max_length=16, description="Relays that replace the public ones."
    )


class OpenConnection(Message):
    """An open connection to another site."""

    did: str = Field(alias="DID")
    name: str = Field(alias="Name")
    path: str = Field(alias="Path", description="direct or relayed.")
    rtt_ms: int = Field(alias="RTTMilliseconds")


class ConnectionResponse(Message):
    """The owner's consent, and the state of the site's iroh endpoint."""

    mode: str = Field(alias="Mode", description="anywhere, direct or off; empty until somebody has answered.")
    relay_urls: list[str] = Field(alias="RelayURLs", description="The relays that replace the public ones.")
    state: str = Field(alias="State", description="off, starting, up or down.")
    detail: str = Field(alias="Detail", description="Why the endpoint is down.")
    relay: str = Field(alias="Relay", description="The relay through which the site can be reached now.")
    addresses: list[str] = Field(alias="Addresses", description="The endpoint's UDP addresses, as IP:PORT.")
    connections: list[OpenConnection] = Field(alias="Connections")


def _build_connection_response() -> ConnectionResponse:
    settings, status = load_endpoint_settings(), read_endpoint_status()
    connections = [
        OpenConnection(did=peer.did, name=str(peer), path=connection.path, rtt_ms=connection.rtt_ms)
        for peer in Peer.objects.exclude(endpoint_key="")
        if (connection := status.connections.get(peer.endpoint_key))
    ]
    return ConnectionResponse(
        mode=settings.mode.value,
        relay_urls=list(settings.relay_urls),
        state=status.state.value,
        detail=status.detail,
        relay=status.address.relay_url if status.address else "",
        addresses=list(status.address.direct_addresses) if status.address else [],
        connections=connections,
    )


@behavior(GET_CONNECTION, request=Empty, response=ConnectionResponse)
def connection_get(call: Call, request: Empty) -> ConnectionResponse:
    """Show how pooled sites may connect to this one, and which of them are connected directly or through a relay."""
    return _build_connection_response()


@behavior(
    SET_CONNECTION,
    request=ConnectionRequest,
    response=ConnectionResponse,
    changes=True,
    audit="change how pooled sites connect[: {Mode}]",
)
def connection_set(call: Call, request: ConnectionRequest) -> ConnectionResponse:
    """Give, change or withdraw the consent to connections through home routers, or name other relays."""
    changes: dict[str, str] = {}
    if request.mode is not None:
        changes["connection_mode"] = request.mode
    if request.relay_urls is not None:
        changes["relay_urls"] = ",".join(request.relay_urls)
    change_site_settings(call, changes, name=None, through=None)
    return _build_connection_response()
