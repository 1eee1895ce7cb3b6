"""Applies a deployment once for all calls of its hook that wait.

A call is settled in the transaction that stores its version, so a killed worker leaves it for the next try. Calls that
arrive during a try wait for another one, because the try may have fetched before their commit.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime, timedelta
from typing import Final

from django.db import transaction
from django.db.models import F, QuerySet
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.models import AuditEntry
from capabilities.rules.refusal import Refusal
from capabilities.services import record_audit_entry
from deployments.lifecycle.change.outlook import demand_price_agreed
from deployments.lifecycle.change.selectors import UPDATE
from deployments.lifecycle.change.services import change_apply, lock
from deployments.lifecycle.hook.fresh import change_fresh, rolled_back
from deployments.lifecycle.hook.selectors import HELD, void_of
from deployments.models import Hook, HookCall
from deployments.rules import states
from deployments.services.timeline import announce, page_of
from node.notice.rules.causes import fingerprint_errors
from node.notice.rules.kinds import Kind
from node.notice.services import mark_causes_resolved_except, notify_person
from node.workers.stopping import Interrupted

State = HookCall.State
# Refusals that may have passed by the next try.
PASSING: Final = ("repository_failed", "git_failed", "tag_unknown", "busy")


def hooks_due(now: datetime) -> list[int]:
    """Return the hooks that have something to do."""
    due = HookCall.objects.filter(due_at__lte=now).values("hook")
    return list(_free().filter(pk__in=due).values_list("pk", flat=True))


def _free() -> QuerySet[Hook]:
    rows = Hook.objects.filter(deployment__delete_wanted=False).exclude(HELD)
    return rows.select_related("maker", "deployment__owner")


def hook_apply(hook_id: int) -> None:
    """Make one try for the calls of a hook, if one is due and the deployment does not hold them."""
    hook, now = _free().filter(pk=hook_id).first(), timezone.now()
    if hook is None or not hook.calls.filter(due_at__lte=now).exists():
        return
    taken = list(hook.calls.exclude(due_at=None))
    newest = taken[0]
    calls = hook.calls.filter(pk__in=[one.pk for one in taken])
    if newest.tries >= NUMBERS.hook_tries:
        _fail(hook, calls, newest, "no try has come to its end; the site's log may say why")
        return
    pause = timedelta(seconds=NUMBERS.hook_retry_s * 4**newest.tries)
    calls.update(state=State.APPLYING, tries=F("tries") + 1, due_at=now + pause)
    announce(hook.deployment)
    try:
        if not _applied(hook, calls, newest):
            _give_back(hook, calls)
    except Interrupted:
        _give_back(hook, calls)
    except Refusal as refusal:
        if refusal.code in PASSING and newest.tries + 1 < NUMBERS.hook_tries:
            calls.update(state=State.WAITING, reason=refusal.detail_with_hint, due_at=timezone.now() + pause)
            announce(hook.deployment)
        else:
            _fail(hook, calls, newest, refusal.detail_with_hint)


def _applied(hook: Hook, calls: QuerySet[HookCall], newest: HookCall) -> bool:
    """Apply the deployment and settle the calls. Return False if it or its hook has changed meanwhile."""
    if void := void_of(hook, timezone.now()):
        raise void
    change, commits = change_fresh(hook)
    if number := rolled_back(change):
        _settle(
            hook,
            calls,
            State.IGNORED,
            f"it would bring back what version {number} had, which was rolled back",
        )
        return True
    demand_price_agreed(change, agreed=False)
    with transaction.atomic():
        deployment = lock(hook.deployment)
        same = _free().filter(pk=hook.pk, digest=hook.digest, deployment=deployment).first()
        if same is None or deployment.version_id != hook.deployment.version_id:
            return False
        if void := void_of(same, now := timezone.now()):
            raise void
        ended, found = deployment.status in states.TERMINAL, _commits(commits)
        note = "; ".join(filter(None, (f"by its hook, {newest.event}", found)))
        version = change_apply(change, now=now, note=note[:200])
        if version is None and not ended:
            _settle(hook, calls, State.UNCHANGED, found)
        else:
            reason = "; ".join(filter(None, (found, "it starts again" if ended else "")))
            _settle(hook, calls, State.APPLIED, reason, version.number if version else None)
            _audit(hook, newest, AuditEntry.Outcome.ALLOWED)
        mark_causes_resolved_except(Kind.FAILED, keys=(), prefix=f"hook:{hook.pk}:")
    return True


def _commits(commits: Sequence[str]) -> str:
    return ", ".join(f"commit {one[:12]}" for one in commits)


def _give_back(hook: Hook, calls: QuerySet[HookCall]) -> None:
    """Let calls wait again, as if there had been no try."""
    calls.update(state=State.WAITING, tries=F("tries") - 1, due_at=timezone.now())
    announce(hook.deployment)


def _settle(
    hook: Hook, calls: QuerySet[HookCall], state: str, reason: str, version: int | None = None
) -> None:
    calls.update(state=state, reason=reason.replace("\0", ""), version=version, due_at=None)
    announce(hook.deployment)


@transaction.atomic
def _fail(hook: Hook, calls: QuerySet[HookCall], newest: HookCall, reason: str) -> None:
    """Settle calls as failed, and tell the maker each cause once until a call works. The sender was told of success."""
    _settle(hook, calls, State.FAILED, reason)
    _audit(hook, newest, AuditEntry.Outcome.REFUSED, reason)
    deployment = hook.deployment
    notify_person(
        deployment.owner if void_of(hook, timezone.now()) else hook.maker,
        Kind.FAILED,
        key=f"hook:{hook.pk}:{fingerprint_errors(reason)}",
        title=f"The hook of {deployment.name} could not apply it",
        text="The deployment stays as it was. The hook's calls have the reason.",
        path=f"{page_of(deployment.pk)}settings/",
    )


def _audit(hook: Hook, call: HookCall, outcome: str, reason: str = "") -> None:
    record_audit_entry(
        actor=hook.maker.did,
        path=UPDATE,
        outcome=outcome,
        reason=reason,
        source="hook",
        remote_addr=call.remote_addr,
        request={"EnsembleID": hook.deployment_id, "Note": call.event},
    )
