"""Takes the request to a hook. It only writes a row: GitHub and GitLab wait only 10 s for the answer."""

from __future__ import annotations

from datetime import datetime
from typing import Final

from django.db import transaction

from capabilities.config.numbers import NUMBERS
from capabilities.limits.buckets import SharedBuckets
from capabilities.rules.refusal import Refusal
from deployments.access.open.rules import secret_digest
from deployments.lifecycle.hook.rules import Event
from deployments.lifecycle.hook.selectors import origins_of, void_of
from deployments.models import Hook, HookCall
from deployments.services.timeline import announce
from node.wake import NETWORK_QUEUE, enqueue_on_commit

APPLY: Final = "workers.tasks.orchestrate.hook"
CALLS: Final = SharedBuckets("hooks", 1 / NUMBERS.hook_call_s, NUMBERS.hook_calls_burst)
State = HookCall.State


def hook_at(secret: str) -> Hook:
    """Return the hook with this secret; raise Refusal if there is none."""
    rows = Hook.objects.select_related("maker", "deployment__owner").filter(deployment__delete_wanted=False)
    hook = rows.filter(digest=secret_digest(secret)).first()
    if hook is None:
        raise _unknown()
    return hook


def is_secret(secret: str) -> bool:
    """Say whether a hook has this secret."""
    return Hook.objects.filter(digest=secret_digest(secret)).exists()


def _unknown() -> Refusal:
    hint = "a hook that was renewed has another address"
    return Refusal("not_found", "there is no hook at this address", status=404, hint=hint)


def call_take(hook: Hook, event: Event, *, remote_addr: str, now: datetime) -> HookCall:
    """Log a request, and wake a worker if it asks for a version. Raise Refusal if the hook does not take it."""
    void = void_of(hook, now)
    call = HookCall(hook=hook, at=now, event=event.words, delivery=event.delivery)
    call.remote_addr = remote_addr[:64]
    if void is not None:
        call.state, call.reason = State.FAILED, void.detail
    elif why := _repeated(hook, event) or event.ignored(
        {one.ref for one in origins_of(hook.deployment).values()}, hook.workflow
    ):
        call.state, call.reason = State.IGNORED, why
    else:
        call.due_at = now
    in_limit = CALLS.spend(str(hook.pk), needs=1) is not None
    # Beyond the limit a call writes nothing, unless it is the only one that would bring its commit. Its answer is
    # still a success: GitLab switches a hook off after four failures.
    if not in_limit and (call.due_at is None or hook.calls.filter(state=State.WAITING).exists()):
        if void is not None:
            raise void
        if call.due_at is not None:
            call.state, call.reason, call.due_at = State.IGNORED, "a call that waits brings its commit", None
        return call
    with transaction.atomic():
        if not Hook.objects.select_for_update(no_key=True).filter(pk=hook.pk).exists():
            raise _unknown()
        call.save()
        announce(hook.deployment)
        if call.due_at is not None and in_limit:  # the others wait for the sweep, which bounds their rate
            enqueue_on_commit(APPLY, hook.pk, queue=NETWORK_QUEUE)
    if void is not None:
        raise void
    return call


def _repeated(hook: Hook, event: Event) -> str:
    """Say so if the sender has delivered the event before. One that came to nothing may be tried again."""
    taken = hook.calls.filter(delivery=event.delivery).exclude(state__in=(State.IGNORED, State.FAILED))
    return "it repeats an earlier delivery" if event.delivery and taken.exists() else ""
