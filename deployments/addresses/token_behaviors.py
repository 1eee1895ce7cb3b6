"""The behaviors that create, list and revoke service tokens."""

from pydantic import Field

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.addresses.behaviors import PortNamed
from deployments.addresses.routes import resolve_route_target
from deployments.addresses.rules import TOKEN_HEADER
from deployments.addresses.services import OPEN
from deployments.addresses.tokens import (
    create_service_token,
    list_visible_service_tokens,
    revoke_service_tokens,
)
from deployments.addresses.visits import ensure_web_address
from deployments.models import ServiceToken
from deployments.rules.sharing import Level
from deployments.selectors import deployment_get
from deployments.sharing.checks import find_capability_refusal
from node.actors.registry import Call, behavior
from node.actors.rules.message import Message
from node.site.selectors import get_apps_domain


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
