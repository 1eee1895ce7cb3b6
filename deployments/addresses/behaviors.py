"""Behaviors that connect to a port of an allocation, publish it, and manage its service tokens."""

from datetime import timedelta
from typing import Literal

from pydantic import Field

from capabilities.config.numbers import NUMBERS
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from capabilities.services import can_see_all_deployments
from deployments.addresses.publishing import publish_address, set_custom_domain
from deployments.addresses.routes import resolve_route_target, resolve_service_route
from deployments.addresses.rules import PUBLISH, TOKEN_HEADER, VISITORS_COST
from deployments.addresses.selectors import resolve_address_access
from deployments.addresses.services import (
    OPEN,
    PortTicket,
    build_not_running_refusal,
    create_service_token,
    list_visible_service_tokens,
    revoke_service_tokens,
)
from deployments.addresses.visits import ensure_web_address
from deployments.models import Access, Allocation, ServiceToken
from deployments.rules.events import EventKind
from deployments.rules.sharing import Level
from deployments.selectors import deployment_get
from deployments.services.timeline import record_timeline_event
from deployments.sharing.checks import find_capability_refusal
from deployments.statements.access import PortAccess, PortAccessChanged
from node.actors.registry import Call, behavior
from node.actors.rules.message import Message
from node.site.selectors import get_apps_domain


class PortNamed(Message):
    """A port of an allocation."""

    ensemble_id: str = Field(alias="EnsembleID")
    allocation_name: str = Field(
        "",
        alias="AllocationName",
        description="Name of the allocation or service. It may be empty if the deployment has only one.",
    )
    port: int = Field(alias="Port", ge=1, le=65_535, description="The port inside the allocation.")


class OpenRequest(PortNamed):
    """A TCP port of a running allocation."""

    web: bool = Field(False, alias="Web", description="Also give the port a name for web addresses.")


class OpenResponse(Message):
    """`Path` is a WebSocket for one connection to the port. It may be opened as often as needed for `LifetimeS`."""

    ticket: str = Field(alias="Ticket")
    path: str = Field(alias="Path")
    lifetime_s: float = Field(alias="LifetimeS")
    allocation_id: str = Field(alias="AllocationID")
    allocation_name: str = Field(alias="AllocationName")
    web_name: str = Field(
        "", alias="WebName", description="With `Web`: the name of the port, which stays for the next version."
    )
    web_domain: str = Field(
        "",
        alias="WebDomain",
        description="With `Web`: the name is below this domain; empty if there is none.",
    )


@behavior(
    OPEN,
    request=OpenRequest,
    response=OpenResponse,
    changes=True,
    audit="connect to [{AllocationName:service} of ]{EnsembleID:deployment}",
    share=Level.USE,
)
def deployment_open(call: Call, request: OpenRequest) -> OpenResponse:
    """Connect to a TCP port of a running allocation. The response contains a ticket for WebSockets that carry bytes."""
    deployment = deployment_get(call.invoker, request.ensemble_id, to=call.path)
    allocation, name = resolve_route_target(deployment, request.allocation_name)
    if call.source == "peer":
        raise Refusal(
            "open_needs_login",
            "a connection needs a WebSocket of this site, which accepts only logins and API tokens of its accounts",
            status=409,
            hint=f"{DMS} deployments forward --url URL --token TOKEN",
        )
    response = issue_port_ticket(call, allocation, request.port, "/ws/port/", name)
    if request.web:
        response.web_name = ensure_web_address(allocation, request.port).name
        response.web_domain = get_apps_domain()
    return response


def issue_port_ticket(
    call: Call, allocation: Allocation, port: int, socket_path: str, service: str = "", host: str = ""
) -> OpenResponse:
    """Issue a ticket for a port of an allocation that runs or is being replaced. `socket_path` is the socket's path."""
    runs = allocation.status == Allocation.Status.RUNNING
    if not (runs or (service and resolve_service_route(allocation.deployment_id, service).changing)):
        raise build_not_running_refusal(allocation)
    ticket = PortTicket(call.invoker.pk, allocation.pk, port, call.source == "peer", service, host).text()
    return OpenResponse(
        ticket=ticket,
        path=f"{socket_path}{ticket}/" if call.source != "peer" else socket_path,
        lifetime_s=NUMBERS.open_ticket_lifetime_s,
        allocation_id=allocation.public_id,
        allocation_name=f"{allocation.ensemble_node}.{service or allocation.name}",
    )


class PublishRequest(PortNamed):
    """A port of an allocation, and who may open it in a browser. Fields that are left out stay as they are."""

    access: Literal["login", "link", "everybody"] | None = Field(
        None,
        alias="Access",
        description="The people who may open it: those who may use the deployment, anybody with a link, or everybody.",
    )
    link_for_s: float = Field(
        7 * 86_400.0, alias="LinkForS", gt=0, le=366 * 86_400.0, description="How long a new link is valid."
    )
    domain: str | None = Field(
        None,
        alias="Domain",
        description="A host name of its own, whose DNS record leads to this site; empty removes it.",
    )


class PublishResponse(Message):
    """The access to a port, and its names. `Path` follows the host name; for a new link it contains the secret."""

    access: str = Field(alias="Access")
    link_ends_at: str = Field("", alias="LinkEndsAt")
    path: str = Field("/", alias="Path")
    web_name: str = Field(alias="WebName")
    web_domain: str = Field("", alias="WebDomain")
    domain: str = Field("", alias="Domain")
    warning: str = Field("", alias="Warning", description="The cost that visitors without a login can cause.")


@behavior(
    PUBLISH,
    request=PublishRequest,
    response=PublishResponse,
    changes=True,
    audit="choose who may open [port {Port} of ]{EnsembleID:deployment}",
    share=Level.MANAGE,
)
def deployment_publish(call: Call, request: PublishRequest) -> PublishResponse:
    """Choose who may open a port in a browser, and give it a domain. Only operators set domains."""
    deployment = deployment_get(call.invoker, request.ensemble_id, to=call.path)
    allocation, _ = resolve_route_target(deployment, request.allocation_name)
    if request.domain is not None and not can_see_all_deployments(call.invoker):
        raise Refusal(
            "not_authorized",
            "only operators of this site give services a domain",
            status=403,
            hint=f"ask an operator for: {DMS} deployments publish {deployment.pk[:8]} {request.port} --domain NAME",
        )
    address = ensure_web_address(allocation, request.port)
    path = "/"
    if request.domain is not None:
        set_custom_domain(address, request.domain)
    if request.access is not None:
        ends_at = call.now + timedelta(seconds=request.link_for_s)
        link = publish_address(address, deployment, request.access, by=call.invoker, link_ends_at=ends_at)
        path = f"/.dms/enter?link={link}" if link else path
        record_timeline_event(
            deployment,
            EventKind.PUBLISH,
            PortAccessChanged(address.service, request.port, PortAccess(address.access), str(call.invoker)),
            allocation=allocation,
            actor=call.invoker.did,
        )
    access = resolve_address_access(address, deployment.pk)
    return PublishResponse(
        access=access,
        link_ends_at=address.link_ends_at.isoformat()
        if address.link_ends_at and access == Access.LINK
        else "",
        path=path,
        web_name=address.name,
        web_domain=get_apps_domain(),
        domain=address.domain or "",
        warning=VISITORS_COST if deployment.on_demand and access != Access.LOGIN else "",
    )


class ServiceTokenNewRequest(PortNamed):
    """The port of a service that the token opens."""

    name: str = Field("", alias="Name", max_length=64, description="A note that says who uses the token.")
    for_s: float | None = Field(
        None, alias="ForS", gt=0, description="How long it is valid; by default as long as a new API token."
    )


class ServiceTokenEntry(Message):
    """A service token without its text. `Key` is the beginning of the text."""

    key: str = Field(alias="Key")
    name: str = Field(alias="Name")
    service: str = Field(alias="Service")
    port: int = Field(alias="Port")
    created_by: str = Field(alias="CreatedBy")
    expires_at: str = Field(alias="ExpiresAt")


class ServiceTokenNewResponse(ServiceTokenEntry):
    """The new token, which is shown only once. Send it as a Bearer token, or in `Header`."""

    token: str = Field(alias="Token")
    header: str = Field(alias="Header")
    web_name: str = Field(alias="WebName")
    web_domain: str = Field("", alias="WebDomain")


class ServiceTokenListRequest(Message):
    """A deployment."""

    ensemble_id: str = Field(alias="EnsembleID")


class ServiceTokenRevokeRequest(ServiceTokenListRequest):
    """A token of a deployment."""

    key: str = Field(alias="Key", min_length=1, max_length=20, description="Its key, as the list shows it.")


class ServiceTokens(Message):
    """The valid tokens of a deployment that the caller may revoke."""

    tokens: list[ServiceTokenEntry] = Field(alias="Tokens")


@behavior(
    f"{OPEN}/token/new",
    request=ServiceTokenNewRequest,
    response=ServiceTokenNewResponse,
    changes=True,
    audit="create a token for [port {Port} of ]{EnsembleID:deployment}",
    share=Level.USE,
)
def service_token_new(call: Call, request: ServiceTokenNewRequest) -> ServiceTokenNewResponse:
    """Create a token with which a program reaches one port of a private service. It acts with the caller's right."""
    deployment = deployment_get(call.invoker, request.ensemble_id, to=call.path)
    # The token must not open more than the API token that asks for it.
    if refusal := find_capability_refusal(call.invoker, OPEN):
        raise refusal
    if call.invoker.user_id is None:
        raise Refusal("open_needs_login", "only accounts of this site create service tokens", status=409)
    address = ensure_web_address(resolve_route_target(deployment, request.allocation_name)[0], request.port)
    row, text = create_service_token(
        address, deployment, by=call.invoker, name=request.name, for_s=request.for_s, now=call.now
    )
    return ServiceTokenNewResponse(
        **dict(_build_token_entry(row)),
        token=text,
        header=TOKEN_HEADER,
        web_name=address.name,
        web_domain=get_apps_domain(),
    )


@behavior(f"{OPEN}/token/list", request=ServiceTokenListRequest, response=ServiceTokens, share=Level.USE)
def service_token_list(call: Call, request: ServiceTokenListRequest) -> ServiceTokens:
    """List the caller's service tokens of a deployment. People who manage it see those of everybody."""
    deployment = deployment_get(call.invoker, request.ensemble_id, to=call.path)
    return ServiceTokens(
        tokens=[
            _build_token_entry(row) for row in list_visible_service_tokens(call.invoker, deployment, call.now)
        ]
    )


@behavior(
    f"{OPEN}/token/revoke",
    request=ServiceTokenRevokeRequest,
    response=ServiceTokens,
    changes=True,
    audit="revoke a service token of {EnsembleID:deployment}",
    share=Level.USE,
)
def service_token_revoke(call: Call, request: ServiceTokenRevokeRequest) -> ServiceTokens:
    """Revoke a service token and close its connections. The response lists the tokens that are left."""
    deployment = deployment_get(call.invoker, request.ensemble_id, to=call.path)
    rows = list_visible_service_tokens(call.invoker, deployment, call.now)
    if not rows.filter(key=request.key).exists():
        raise Refusal(
            "no_such_token",
            f"{deployment} has no token with this key that you may revoke",
            status=409,
            hint=f"{DMS} deployments service-token list {deployment.pk[:8]} shows the keys",
        )
    revoke_service_tokens(rows.filter(key=request.key))
    return ServiceTokens(tokens=[_build_token_entry(row) for row in rows])


def _build_token_entry(row: ServiceToken) -> ServiceTokenEntry:
    return ServiceTokenEntry(
        key=row.key,
        name=row.name,
        service=row.address.service,
        port=row.address.port,
        created_by=str(row.identity),
        expires_at=row.expires_at.isoformat(),
    )
