"""Takes the request to a hook. It only writes a row: GitHub and GitLab wait only 10 s for the answer."""

from datetime import datetime
from typing import Final

from django.db import transaction

from capabilities.config.numbers import NUMBERS
from capabilities.limits.buckets import SharedBuckets
from capabilities.rules.refusal import Refusal
from capabilities.rules.statements import PlainText, Statement
from deployments.addresses.rules import hash_access_secret
from deployments.hooks.rules import HookEvent
from deployments.hooks.selectors import find_hook_refusal, map_repository_origins
from deployments.hooks.statements import HookCallRedundant, HookDeliveryRepeated
from deployments.models import Hook, HookCall
from deployments.services.timeline import broadcast_deployment_change
from node.wake import NETWORK_QUEUE, enqueue_on_commit

APPLY_TASK: Final = "workers.tasks.orchestrate.hook"
CALL_RATE_LIMIT: Final = SharedBuckets("hooks", 1 / NUMBERS.hook_call_s, NUMBERS.hook_calls_burst)
State = HookCall.State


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
