"""The behaviors that let people connect to a port of an allocation, and publish it."""

from datetime import timedelta
from typing import Literal

from pydantic import Field

from capabilities.config.numbers import NUMBERS
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from capabilities.services import can_see_all_deployments
from deployments.addresses.publishing import publish_address, set_custom_domain
from deployments.addresses.routes import resolve_route_target, resolve_service_route
from deployments.addresses.rules import PUBLISH, VISITORS_COST
from deployments.addresses.selectors import resolve_address_access
from deployments.addresses.services import OPEN, PortTicket, build_not_running_refusal
from deployments.addresses.visits import ensure_web_address
from deployments.models import Access, Allocation
from deployments.rules.events import EventKind
from deployments.rules.sharing import Level
from deployments.selectors import deployment_get
from deployments.services.timeline import record_timeline_event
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
