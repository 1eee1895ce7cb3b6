"""Creates, renews and removes the hook of a deployment, and records the calls to it."""

import secrets
from datetime import datetime
from typing import Final

from django.db import transaction

from capabilities.config.numbers import NUMBERS
from capabilities.limits.buckets import SharedBuckets
from capabilities.models import Identity
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from capabilities.rules.statements import PlainText, Statement
from capabilities.services import get_api_scope, get_api_token_key, get_scoped_deployment_id
from deployments.addresses.rules import hash_access_secret
from deployments.hooks.rules import HookEvent
from deployments.hooks.selectors import (
    find_hook_refusal,
    format_hook_renewal_hint,
    list_repository_addresses,
    map_repository_origins,
    may_have_hook,
)
from deployments.hooks.statements import HookCallRedundant, HookDeliveryRepeated
from deployments.models import Deployment, Hook, HookCall
from deployments.rules.events import EventKind
from deployments.services.timeline import broadcast_deployment_change, record_timeline_event
from deployments.sharing.checks import find_capability_refusal
from deployments.statements.access import HookCreated, HookRemoved
from deployments.updates.selectors import UPDATE
from deployments.updates.services import lock_existing_deployment
from node.wake import NETWORK_QUEUE, enqueue_on_commit

APPLY_TASK: Final = "workers.tasks.orchestrate.hook"
CALL_RATE_LIMIT: Final = SharedBuckets("hooks", 1 / NUMBERS.hook_call_s, NUMBERS.hook_calls_burst)
State = HookCall.State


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


def get_hook_by_secret(secret: str) -> Hook:
    """Return the hook with this secret; raise Refusal if there is none."""
    rows = Hook.objects.select_related("maker", "deployment__owner").filter(deployment__delete_wanted=False)
    hook = rows.filter(digest=hash_access_secret(secret)).first()
    if hook is None:
        raise _build_unknown_hook_refusal()
    return hook


def is_hook_secret(secret: str) -> bool:
    """Say whether a hook has this secret."""
    return Hook.objects.filter(digest=hash_access_secret(secret)).exists()


def _build_unknown_hook_refusal() -> Refusal:
    hint = "a hook that was renewed has another address"
    return Refusal("not_found", "there is no hook at this address", status=404, hint=hint)


def accept_hook_call(hook: Hook, event: HookEvent, *, remote_addr: str, now: datetime) -> HookCall:
    """Log a request, and wake a worker if it asks for a version. Raise Refusal if the hook does not take it."""
    refusal = find_hook_refusal(hook, now)
    call = HookCall(hook=hook, at=now, event=event.words, delivery=event.delivery)
    call.remote_addr = remote_addr[:64]
    if refusal is not None:
        call.state = State.FAILED
        call.set_reason(PlainText(refusal.detail))
    elif reason := _find_duplicate_reason(hook, event) or event.find_ignore_reason(
        {origin.ref for origin in map_repository_origins(hook.deployment).values()}, hook.workflow
    ):
        call.state = State.IGNORED
        call.set_reason(reason)
    else:
        call.due_at = now
    in_limit = CALL_RATE_LIMIT.spend(str(hook.pk), needs=1) is not None
    # Beyond the limit a call writes nothing, unless it is the only one that would bring its commit. Its answer is
    # still a success: GitLab switches a hook off after four failures.
    if not in_limit and (call.due_at is None or hook.calls.filter(state=State.WAITING).exists()):
        if refusal is not None:
            raise refusal
        if call.due_at is not None:
            call.state, call.due_at = State.IGNORED, None
            call.set_reason(HookCallRedundant())
        return call
    with transaction.atomic():
        if not Hook.objects.select_for_update(no_key=True).filter(pk=hook.pk).exists():
            raise _build_unknown_hook_refusal()
        call.save()
        broadcast_deployment_change(hook.deployment)
        if call.due_at is not None and in_limit:  # the others wait for the sweep, which bounds their rate
            enqueue_on_commit(APPLY_TASK, hook.pk, queue=NETWORK_QUEUE)
    if refusal is not None:
        raise refusal
    return call


def _find_duplicate_reason(hook: Hook, event: HookEvent) -> Statement | None:
    """Say so if the sender has delivered the event before. One that came to nothing may be tried again."""
    taken = hook.calls.filter(delivery=event.delivery).exclude(state__in=(State.IGNORED, State.FAILED))
    return HookDeliveryRepeated() if event.delivery and taken.exists() else None
