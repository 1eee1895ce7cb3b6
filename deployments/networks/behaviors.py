"""Behaviors that describe a deployment's private network, and connect, list and disconnect computers."""

from collections.abc import Iterable
from typing import Final

from pydantic import Field

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.addresses.services import OPEN
from deployments.models import Deployment, Subnet, SubnetClient
from deployments.networks.client_services import create_subnet_client, disconnect_subnet_client
from deployments.networks.overview import NetworkOverview, build_network_overview
from deployments.networks.rules.clients import (
    CLIENT,
    NETWORK,
    Tunnel,
    find_client_tunnel,
    parse_wireguard_key,
    render_wireguard_config,
)
from deployments.networks.rules.wire import Way
from deployments.networks.selectors import list_visible_subnet_clients
from deployments.networks.statements import DisconnectCause
from deployments.rules.sharing import Level
from deployments.selectors import deployment_get
from deployments.sharing.checks import find_capability_refusal
from node.actors.registry import Call, behavior
from node.actors.rules.message import Message

FOR_MAX_S: Final = 10 * 366 * 86_400.0


class ClientsRequest(Message):
    """A deployment, by id or name."""

    id: str = Field(alias="ID")


class ClientNewRequest(ClientsRequest):
    """A computer that shall join. Its private key stays on it."""

    public_key: str = Field(alias="PublicKey", max_length=200, description="As `wg pubkey` prints it.")
    name: str = Field(
        "",
        alias="Name",
        max_length=64,
        pattern=r"^[^\x00-\x1f\x7f]*$",
        description="A note that says which computer it is.",
    )
    for_s: float | None = Field(
        None,
        alias="ForS",
        gt=0,
        le=FOR_MAX_S,
        description="How long it stays; by default as long as the caller may use the deployment.",
    )


class ClientEndRequest(ClientsRequest):
    """A computer in the network."""

    client: str = Field(alias="Client", min_length=1, max_length=64, description="Its id, or its name.")


class ClientEntry(Message):
    """A computer in the network. `Tunnel` and `Configuration` follow some seconds after its creation."""

    id: str = Field(alias="ID")
    name: str = Field(alias="Name")
    public_key: str = Field(alias="PublicKey")
    created_by: str = Field(alias="CreatedBy")
    created_at: str = Field(alias="CreatedAt")
    expires_at: str = Field(alias="ExpiresAt", description="Empty if no time is set.")
    connected: bool = Field(alias="Connected", description="Whether its router hears from it.")
    tunnel: Tunnel | None = Field(None, alias="Tunnel")
    configuration: str = Field(alias="Configuration", description="A WireGuard file without the private key.")
    problem: str = Field(alias="Problem", description="The reason for which it cannot get a tunnel.")


class Clients(Message):
    """The computers of a deployment that the caller may disconnect."""

    clients: list[ClientEntry] = Field(alias="Clients")


@behavior(
    f"{CLIENT}/new",
    request=ClientNewRequest,
    response=ClientEntry,
    changes=True,
    audit="connect [the computer {Name}|a computer] to {ID:deployment}",
    share=Level.USE,
)
def client_new(call: Call, request: ClientNewRequest) -> ClientEntry:
    """Let a computer join the private network with WireGuard, for as long as the caller may use the deployment."""
    deployment = deployment_get(call.invoker, request.id, to=call.path)
    # The computer must not reach more than the API token that asks for it.
    if refusal := find_capability_refusal(call.invoker, OPEN):
        raise refusal
    if call.source == "peer":
        raise Refusal("open_needs_login", "only accounts of this site connect computers", status=409)
    key = parse_wireguard_key(request.public_key)
    row = create_subnet_client(
        deployment, by=call.invoker, public_key=key, name=request.name, for_s=request.for_s, now=call.now
    )
    return build_client_entries(deployment, [row])[0]


@behavior(f"{CLIENT}/list", request=ClientsRequest, response=Clients, share=Level.USE)
def client_list(call: Call, request: ClientsRequest) -> Clients:
    """List the caller's computers in a deployment's network. People who manage it see those of everybody."""
    deployment = deployment_get(call.invoker, request.id, to=call.path)
    return Clients(
        clients=build_client_entries(deployment, list_visible_subnet_clients(call.invoker, deployment))
    )


@behavior(
    f"{CLIENT}/end",
    request=ClientEndRequest,
    response=Clients,
    changes=True,
    audit="disconnect a computer from {ID:deployment}",
    share=Level.USE,
)
def client_ended(call: Call, request: ClientEndRequest) -> Clients:
    """Take a computer out of a deployment's network. The response lists those that are left."""
    deployment = deployment_get(call.invoker, request.id, to=call.path)
    rows = list(list_visible_subnet_clients(call.invoker, deployment))
    matches = [row for row in rows if row.pk == request.client]
    matches = matches or [row for row in rows if row.name == request.client]
    if not matches:
        text = f"{deployment.name} has no computer of this id or name that you may disconnect"
        raise Refusal(
            "no_such_client",
            text,
            status=409,
            hint=f"{DMS} deployments subnet {deployment.pk[:8]} lists them",
        )
    if len(matches) > 1:
        hint = f"give the id: {', '.join(f'{row.pk} ({row.identity})' for row in matches)}"
        raise Refusal("ambiguous", f"{len(matches)} computers have this name", status=409, hint=hint)
    disconnect_subnet_client(matches[0], DisconnectCause.REQUESTED, call.invoker)
    return Clients(clients=build_client_entries(deployment, [row for row in rows if row is not matches[0]]))


def build_client_entries(deployment: Deployment, rows: Iterable[SubnetClient]) -> list[ClientEntry]:
    """Describe clients of a deployment, each with its tunnel."""
    subnet = Subnet.objects.filter(pk=deployment.pk).first()
    via = deployment.orchestrator.peer_id
    plan, report = (subnet.parsed_plan, subnet.parsed_reports.get(via)) if subnet else (None, None)
    connected = {link.to for link in report.links if link.way is not Way.NONE} if report else set()
    problem = (subnet.troubles.get(via, "") if subnet else "") or (report.problem if report else "")
    tunnels = ((row, find_client_tunnel(plan, row.member_id) if plan else None) for row in rows)
    return [
        ClientEntry(
            id=row.pk,
            name=row.name,
            public_key=row.public_key,
            created_by=str(row.identity),
            created_at=row.created_at.isoformat(),
            expires_at=row.expires_at.isoformat() if row.expires_at else "",
            connected=row.member_id in connected,
            tunnel=tunnel,
            configuration=render_wireguard_config(tunnel) if tunnel else "",
            problem="" if tunnel else problem,
        )
        for row, tunnel in tunnels
    ]


@behavior(NETWORK, request=ClientsRequest, response=NetworkOverview, share=Level.SEE)
def deployment_network(call: Call, request: ClientsRequest) -> NetworkOverview:
    """Describe the private network of a deployment: its names, its machines, and the ways between them."""
    return build_network_overview(deployment_get(call.invoker, request.id, to=call.path))
