"""Behaviors that create, renew, remove and show the hook of a deployment. Whoever may update it may call them."""

from datetime import datetime
from typing import Any

from pydantic import Field

from capabilities.config.numbers import NUMBERS
from capabilities.statement_columns import build_reason_columns
from deployments.hooks.selectors import (
    HOOK,
    find_hook_hold_reason,
    find_hook_refusal,
    list_repository_addresses,
)
from deployments.hooks.services import create_or_renew_hook, remove_hook
from deployments.messages import REASON_CODE_HELP, REASON_FIELDS_HELP, DeploymentRequest
from deployments.models import Deployment, Hook, HookCall
from deployments.rules.sharing import Level
from deployments.selectors import deployment_get
from node.actors.registry import Call, behavior
from node.actors.rules.message import Message
from node.site.selectors import get_site_address


class HookSetRequest(DeploymentRequest):
    """A deployment, and what its hook looks for."""

    pull: bool | None = Field(
        None,
        alias="Pull",
        description="Ask registries whether tags have moved. A new hook does, and a renewed one stays as it is.",
    )
    workflow: str | None = Field(
        None,
        alias="Workflow",
        max_length=100,
        pattern=r"^[^\x00-\x1f\x7f]*$",
        description="The name or file of the only workflow whose success counts; empty: all do, and pushes.",
    )


class HookCallEntry(Message):
    """A request to a hook, and what has become of it."""

    id: int = Field(alias="ID")
    at: str = Field(alias="At")
    event: str = Field(alias="Event")
    remote_addr: str = Field(alias="From")
    state: str = Field(alias="State", description=", ".join(HookCall.State.values))
    version: int | None = Field(None, alias="Version", description="The version that it has made.")
    reason: str = Field(alias="Reason")
    reason_code: str | None = Field(None, alias="ReasonCode", description=REASON_CODE_HELP)
    reason_fields: dict[str, Any] | None = Field(None, alias="ReasonFields", description=REASON_FIELDS_HELP)


class HookEntry(Message):
    """A hook without its secret."""

    maker: str = Field(alias="Maker", description="The person with whose rights it acts.")
    pull: bool = Field(alias="Pull")
    workflow: str = Field("", alias="Workflow", description="The only workflow that counts, if it names one.")
    created_at: str = Field(alias="CreatedAt")
    expires_at: str | None = Field(None, alias="ExpiresAt")
    void: str = Field(alias="Void", description="Why it does not count now; empty if it does.")
    calls: list[HookCallEntry] = Field(alias="Calls", description="The newest first.")


class HookInfo(Message):
    """The hook of a deployment, if it has one, and the repositories that a call would fetch."""

    id: str = Field(alias="ID")
    name: str = Field(alias="Name")
    repositories: list[str] = Field(alias="Repositories")
    hook: HookEntry | None = Field(None, alias="Hook")


class HookAddress(HookInfo):
    """A hook with its secret address, which is shown only once."""

    path: str = Field(alias="Path")
    site: str = Field(alias="Site", description="The address before the path; empty if the site has none.")


@behavior(
    f"{HOOK}/new",
    request=HookSetRequest,
    response=HookAddress,
    changes=True,
    audit="create a hook for {ID:deployment}",
    share=Level.MANAGE,
)
def deployment_hook_new(call: Call, request: HookSetRequest) -> HookAddress:
    """Create a secret address that applies a deployment again, with the caller's rights."""
    return _create_or_renew(call, request, renew=False)


@behavior(
    f"{HOOK}/renew",
    request=HookSetRequest,
    response=HookAddress,
    changes=True,
    audit="renew the hook of {ID:deployment}",
    share=Level.MANAGE,
)
def deployment_hook_renew(call: Call, request: HookSetRequest) -> HookAddress:
    """Give the hook of a deployment a new address, which acts with the caller's rights. The old one ends."""
    return _create_or_renew(call, request, renew=True)


@behavior(
    f"{HOOK}/remove",
    request=DeploymentRequest,
    response=HookInfo,
    changes=True,
    audit="remove the hook of {ID:deployment}",
    share=Level.MANAGE,
)
def deployment_hook_remove(call: Call, request: DeploymentRequest) -> HookInfo:
    """Remove the hook of a deployment, and its calls."""
    deployment = deployment_get(call.invoker, request.id, to=call.path)
    remove_hook(deployment, by=call.invoker)
    return build_hook_info(deployment, call.now)


@behavior(f"{HOOK}/info", request=DeploymentRequest, response=HookInfo, share=Level.MANAGE)
def deployment_hook_info(call: Call, request: DeploymentRequest) -> HookInfo:
    """Show the hook of a deployment with its latest calls."""
    return build_hook_info(deployment_get(call.invoker, request.id, to=call.path), call.now)


def _create_or_renew(call: Call, request: HookSetRequest, *, renew: bool) -> HookAddress:
    deployment = deployment_get(call.invoker, request.id, to=call.path)
    secret = create_or_renew_hook(
        deployment, by=call.invoker, pull=request.pull, workflow=request.workflow, renew=renew, now=call.now
    )
    info = dict(build_hook_info(deployment, call.now))
    return HookAddress(**info, path=f"/hooks/{secret}", site=get_site_address().rstrip("/"))


def build_hook_info(deployment: Deployment, now: datetime, calls: int = NUMBERS.hook_calls_kept) -> HookInfo:
    """Return the hook of a deployment with so many calls."""
    hook = Hook.objects.select_related("maker", "deployment").filter(deployment=deployment).first()
    return HookInfo(
        id=deployment.pk,
        name=deployment.name,
        repositories=list_repository_addresses(deployment),
        hook=_serialize_hook(hook, now, calls) if hook else None,
    )


def _serialize_hook(hook: Hook, now: datetime, calls: int) -> HookEntry:
    void, held = find_hook_refusal(hook, now), find_hook_hold_reason(hook)
    return HookEntry(
        maker=str(hook.maker),
        pull=hook.pull,
        workflow=hook.workflow,
        created_at=hook.created_at.isoformat(),
        expires_at=hook.expires_at.isoformat() if hook.expires_at else None,
        void=void.detail if void else "",
        calls=[
            HookCallEntry(
                id=row.pk,
                at=row.at.isoformat(),
                event=row.event,
                remote_addr=row.remote_addr,
                state=row.state,
                version=row.version,
                **build_reason_columns(held if row.due_at and held else row.reason_statement),
            )
            for row in hook.calls.all()[:calls]
        ],
    )
