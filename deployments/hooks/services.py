"""Creates, renews and removes the hook of a deployment."""

import secrets
from datetime import datetime

from django.db import transaction

from capabilities.models import Identity
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from capabilities.rules.statements import Statement
from capabilities.services import get_api_scope, get_api_token_key, get_scoped_deployment_id
from deployments.addresses.rules import hash_access_secret
from deployments.hooks.selectors import (
    format_hook_renewal_hint,
    list_repository_addresses,
    may_have_hook,
)
from deployments.models import Deployment, Hook
from deployments.rules.events import EventKind
from deployments.services.timeline import broadcast_deployment_change, record_timeline_event
from deployments.sharing.checks import find_capability_refusal
from deployments.statements.access import HookCreated, HookRemoved
from deployments.updates.selectors import UPDATE
from deployments.updates.services import lock_existing_deployment


def create_or_renew_hook(
    deployment: Deployment,
    *,
    by: Identity,
    pull: bool | None,
    workflow: str | None = None,
    renew: bool,
    now: datetime,
) -> str:
    """Give a deployment a hook that acts for `by`, and return its secret, which is not stored.

    With `renew`, the deployment must have a hook, whose calls stay; without it, it must have none.
    """
    _require_may_create_hook(deployment, by)
    secret, scope = secrets.token_hex(32), get_api_scope(by)
    repositories = list_repository_addresses(deployment)
    with transaction.atomic():
        hook = Hook.objects.filter(deployment=lock_existing_deployment(deployment)).first()
        if renew and hook is None:
            raise _build_no_hook_refusal(deployment)
        if hook is not None and not renew:
            text = f"{deployment.name} has a hook already"
            raise Refusal("hook_exists", text, status=409, hint=format_hook_renewal_hint(deployment))
        hook = hook or Hook(deployment=deployment)
        hook.maker, hook.digest, hook.repositories = by, hash_access_secret(secret), repositories
        hook.pull = hook.pull if pull is None else pull
        hook.workflow = hook.workflow if workflow is None else workflow.strip()
        hook.created_at, hook.expires_at = now, scope.until if scope else None
        hook.made_with = get_api_token_key(by)
        hook.save()
        _record_hook_change(deployment, by, HookCreated(by.name, is_renewal=renew))
    return secret


def remove_hook(deployment: Deployment, *, by: Identity) -> None:
    """Delete the hook of a deployment with its calls, also those that wait."""
    with transaction.atomic():
        if not Hook.objects.filter(deployment=lock_existing_deployment(deployment)).delete()[0]:
            raise _build_no_hook_refusal(deployment)
        _record_hook_change(deployment, by, HookRemoved(by.name))


def _require_may_create_hook(deployment: Deployment, by: Identity) -> None:
    """Refuse a hook that could do more than the caller."""
    if not may_have_hook(deployment):
        text = f"{deployment.name} belongs to another site, or is one run of a schedule or an array"
        raise Refusal("no_hook_possible", text, status=409, hint="only a deployment of its own has a hook")
    if refusal := find_capability_refusal(by, UPDATE):
        raise refusal
    if by.user_id is None or get_scoped_deployment_id(by):
        text = "a hook acts with all rights of an account of this site"
        hint = "log in as a person, without a token for one deployment"
        raise Refusal("not_authorized", text, status=403, hint=hint)


def _build_no_hook_refusal(deployment: Deployment) -> Refusal:
    hint = f"create one: {DMS} deployments hook new {deployment.pk[:8]}"
    return Refusal("no_hook", f"{deployment.name} has no hook", status=409, hint=hint)


def _record_hook_change(deployment: Deployment, by: Identity, event: Statement) -> None:
    record_timeline_event(deployment, EventKind.NOTICE, event, actor=by.did)
    broadcast_deployment_change(deployment)
