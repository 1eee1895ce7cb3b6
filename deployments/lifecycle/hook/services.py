"""Creates, renews and removes the hook of a deployment."""

from __future__ import annotations

import secrets
from datetime import datetime

from django.db import transaction

from capabilities.models import Identity
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from capabilities.services import get_api_scope, get_scoped_deployment_id
from deployments.access.open.rules import secret_digest
from deployments.access.sharing.checks import capability_refused
from deployments.lifecycle.change.selectors import UPDATE
from deployments.lifecycle.change.services import lock
from deployments.lifecycle.hook.selectors import addresses_of, may_have_hook, renewal
from deployments.models import Deployment, Hook
from deployments.rules.events import EventKind
from deployments.services.timeline import announce, record


def hook_set(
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
    _refuse_maker(deployment, by)
    secret, scope = secrets.token_hex(32), get_api_scope(by)
    repositories = addresses_of(deployment)
    with transaction.atomic():
        hook = Hook.objects.filter(deployment=lock(deployment)).first()
        if renew and hook is None:
            raise _none(deployment)
        if hook is not None and not renew:
            text = f"{deployment.name} has a hook already"
            raise Refusal("hook_exists", text, status=409, hint=renewal(deployment))
        hook = hook or Hook(deployment=deployment)
        hook.maker, hook.digest, hook.repositories = by, secret_digest(secret), repositories
        hook.pull = hook.pull if pull is None else pull
        hook.workflow = hook.workflow if workflow is None else workflow.strip()
        hook.created_at, hook.expires_at = now, scope.until if scope else None
        hook.save()
        _tell(deployment, by, "renewed the hook" if renew else "created a hook")
    return secret


def hook_remove(deployment: Deployment, *, by: Identity) -> None:
    """Delete the hook of a deployment with its calls, also those that wait."""
    with transaction.atomic():
        if not Hook.objects.filter(deployment=lock(deployment)).delete()[0]:
            raise _none(deployment)
        _tell(deployment, by, "removed the hook")


def _refuse_maker(deployment: Deployment, by: Identity) -> None:
    """Refuse a hook that could do more than the caller."""
    if not may_have_hook(deployment):
        text = f"{deployment.name} is a job of another site, or one run of a schedule or an array"
        raise Refusal("no_hook_possible", text, status=409, hint="only a deployment of its own has a hook")
    if refusal := capability_refused(by, UPDATE):
        raise refusal
    if by.user_id is None or get_scoped_deployment_id(by):
        text = "a hook acts with all rights of an account of this site"
        hint = "log in as a person, without a token for one deployment"
        raise Refusal("not_authorized", text, status=403, hint=hint)


def _none(deployment: Deployment) -> Refusal:
    hint = f"create one: {DMS} hook new {deployment.pk[:8]}"
    return Refusal("no_hook", f"{deployment.name} has no hook", status=409, hint=hint)


def _tell(deployment: Deployment, by: Identity, done: str) -> None:
    record(deployment, EventKind.NOTICE, f"{by.name} {done}", actor=by.did)
    announce(deployment)
