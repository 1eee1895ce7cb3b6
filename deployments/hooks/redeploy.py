"""Applies a deployment with its newest commits and images, once for all calls of its hook that wait.

A call is settled in the transaction that stores its version, so a killed worker leaves it for the next try. Calls that
arrive during a try wait for another one, because the try may have fetched before their commit.
"""

from collections.abc import Mapping
from dataclasses import replace
from datetime import datetime, timedelta
from typing import Final

from django.db import transaction
from django.db.models import F, Q, QuerySet
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.models import AuditEntry
from capabilities.rules.backoff import compute_backoff_s
from capabilities.rules.refusal import Refusal
from capabilities.rules.statements import PlainText, Statement
from capabilities.services import record_audit_entry
from capabilities.statement_columns import build_reason_columns
from deployments.ensemble.model import AllocationSpec, Ensemble
from deployments.formats.repository import Repository
from deployments.hooks.selectors import (
    HELD,
    find_hook_refusal,
    format_hook_renewal_hint,
    map_repository_origins,
)
from deployments.hooks.statements import (
    HookCallApplied,
    HookTriesUsedUp,
    HookWouldUndoRollback,
    format_commits,
)
from deployments.models import Hook, HookCall
from deployments.rules import states
from deployments.secrets.services import add_git_login
from deployments.services.timeline import broadcast_deployment_change, build_deployment_path
from deployments.submission.version_changes import ChangeTriggers
from deployments.updates.preview import require_change_price_approval
from deployments.updates.selectors import UPDATE
from deployments.updates.services import (
    VersionChange,
    apply_version_change,
    build_version_change,
    lock_existing_deployment,
)
from deployments.uploads.services import fetch_git_repository
from deployments.versions.selectors import load_version_ensemble
from deployments.worker_interfaces import FetchedCommit
from node.notices.rules import Kind, fingerprint_errors
from node.notices.services import mark_causes_resolved_except, notify_person
from node.workers.stopping import Interrupted

State = HookCall.State
# Refusals that may have passed by the next try.
TRANSIENT_CODES: Final = ("repository_failed", "git_failed", "tag_unknown", "busy")


def list_due_hooks(now: datetime) -> list[int]:
    """Return the hooks that have something to do."""
    due = HookCall.objects.filter(due_at__lte=now).values("hook")
    return list(_select_unheld_hooks().filter(pk__in=due).values_list("pk", flat=True))


def _select_unheld_hooks() -> QuerySet[Hook]:
    rows = Hook.objects.filter(deployment__delete_wanted=False).exclude(HELD)
    return rows.select_related("maker", "deployment__owner")


def process_hook_calls(hook_id: int) -> None:
    """Make one try for the calls of a hook, if one is due and the deployment does not hold them."""
    hook, now = _select_unheld_hooks().filter(pk=hook_id).first(), timezone.now()
    if hook is None or not hook.calls.filter(due_at__lte=now).exists():
        return
    pending = list(hook.calls.exclude(due_at=None))
    newest = pending[0]
    calls = hook.calls.filter(pk__in=[call.pk for call in pending])
    if newest.tries >= NUMBERS.hook_tries:
        _fail(hook, calls, newest, HookTriesUsedUp())
        return
    pause = timedelta(seconds=compute_backoff_s(newest.tries, NUMBERS.hook_retry_s, factor=4))
    calls.update(state=State.APPLYING, tries=F("tries") + 1, due_at=now + pause)
    broadcast_deployment_change(hook.deployment)
    try:
        if not _try_apply(hook, calls, newest):
            _requeue_calls(hook, calls)
    except Interrupted:
        _requeue_calls(hook, calls)
    except Refusal as refusal:
        reason = PlainText(refusal.detail_with_hint.replace("\0", ""))
        if refusal.code in TRANSIENT_CODES and newest.tries + 1 < NUMBERS.hook_tries:
            calls.update(state=State.WAITING, due_at=timezone.now() + pause, **build_reason_columns(reason))
            broadcast_deployment_change(hook.deployment)
        else:
            _fail(hook, calls, newest, reason)


def _try_apply(hook: Hook, calls: QuerySet[HookCall], newest: HookCall) -> bool:
    """Apply the deployment and settle the calls. Return False if it or its hook has changed meanwhile."""
    if refusal := find_hook_refusal(hook, timezone.now()):
        raise refusal
    change, commits = build_hook_change(hook)
    if number := find_rolled_back_version(change):
        _finish_calls(hook, calls, State.IGNORED, HookWouldUndoRollback(number))
        return True
    require_change_price_approval(change, agreed=False)
    with transaction.atomic():
        deployment = lock_existing_deployment(hook.deployment)
        current_hook = (
            _select_unheld_hooks().filter(pk=hook.pk, digest=hook.digest, deployment=deployment).first()
        )
        if current_hook is None or deployment.version_id != hook.deployment.version_id:
            return False
        if refusal := find_hook_refusal(current_hook, now := timezone.now()):
            raise refusal
        ended = deployment.status in states.TERMINAL
        note = "; ".join(filter(None, (f"by its hook, {newest.event}", format_commits(commits))))
        version = apply_version_change(change, now=now, note=note[:200])
        reason = HookCallApplied(tuple(commits), restarts=ended) if commits or ended else None
        if version is None and not ended:
            _finish_calls(hook, calls, State.UNCHANGED, reason)
        else:
            _finish_calls(hook, calls, State.APPLIED, reason, version.number if version else None)
            _audit(hook, newest, AuditEntry.Outcome.ALLOWED)
        mark_causes_resolved_except(Kind.FAILED, keys=(), prefix=f"hook:{hook.pk}:")
    return True


def _requeue_calls(hook: Hook, calls: QuerySet[HookCall]) -> None:
    """Let calls wait again, as if there had been no try."""
    calls.update(state=State.WAITING, tries=F("tries") - 1, due_at=timezone.now())
    broadcast_deployment_change(hook.deployment)


def _finish_calls(
    hook: Hook, calls: QuerySet[HookCall], state: str, reason: Statement | None, version: int | None = None
) -> None:
    calls.update(state=state, version=version, due_at=None, **build_reason_columns(reason))
    broadcast_deployment_change(hook.deployment)


@transaction.atomic
def _fail(hook: Hook, calls: QuerySet[HookCall], newest: HookCall, reason: Statement) -> None:
    """Settle calls as failed, and tell the maker each cause once until a call works. The sender was told of success."""
    _finish_calls(hook, calls, State.FAILED, reason)
    _audit(hook, newest, AuditEntry.Outcome.REFUSED, reason.describe())
    deployment = hook.deployment
    notify_person(
        deployment.owner if find_hook_refusal(hook, timezone.now()) else hook.maker,
        Kind.FAILED,
        key=f"hook:{hook.pk}:{fingerprint_errors(reason.describe())}",
        title=f"The hook of {deployment.name} could not apply it",
        text="The deployment stays as it was. The hook's calls have the reason.",
        path=f"{build_deployment_path(deployment.pk)}settings/",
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


def build_hook_change(hook: Hook) -> tuple[VersionChange, list[str]]:
    """Return the change, and the commits of its repositories. Raise Refusal if a server does not answer.

    It begins with the stored ensemble, because the text lacks what the site has added, such as a limit of time.
    """
    deployment = hook.deployment
    fetched = {
        old: _fetch_repository(hook, origin) for old, origin in map_repository_origins(deployment).items()
    }
    digests = {old: new.bundle.digest for old, new in fetched.items()}
    source, wanted = deployment.source, load_version_ensemble(deployment.version_id)
    for old, new in digests.items():
        source = source.replace(old, new)
    specs = {name: _refresh_allocation(spec, source, digests) for name, spec in wanted.allocations.items()}
    triggers = ChangeTriggers.TAGS if hook.pull else ChangeTriggers.SECRETS
    change = build_version_change(
        deployment, hook.maker, replace(wanted, allocations=specs), source=source, triggers=triggers
    )
    return change, list(dict.fromkeys(checkout.commit for checkout in fetched.values()))


def find_rolled_back_version(change: VersionChange) -> int | None:
    """Return a version that somebody has rolled back, if the change would bring its files or images again."""
    deployment = change.deployment
    versions = deployment.versions.order_by("-number")
    new = _collect_digests(change.ensemble) - _collect_digests(load_version_ensemble(deployment.version_id))
    abandoned = Q(pk__in=[])
    for number, restored in versions.exclude(restores=None).values_list("number", "restores") if new else ():
        abandoned |= Q(number__gt=restored, number__lt=number)
    rows = versions.filter(abandoned).values_list("pk", "number")
    return next(
        (number for key, number in rows if not new.isdisjoint(_collect_digests(load_version_ensemble(key)))),
        None,
    )


def _collect_digests(ensemble: Ensemble) -> set[str]:
    """Return the digests of an ensemble's folders, and of the images that it names by theirs."""
    workloads = [spec.workload for spec in ensemble.allocations.values()]
    pins = {workload.image.partition("@")[2] for workload in workloads} - {""}
    return pins.union(*(workload.bundles for workload in workloads))


def _fetch_repository(hook: Hook, origin: Repository) -> FetchedCommit:
    """Fetch a repository. Colleagues may write any origin into a version, so only known ones get the maker's login."""
    private = add_git_login(hook.maker, origin)
    if origin.address in hook.repositories or not private.login:
        return fetch_git_repository(hook.maker, private)
    try:
        return fetch_git_repository(hook.maker, origin)
    except Refusal as refusal:
        detail = f"{refusal.detail}; the hook is older than this address, and uses no login for it"
        raise Refusal(
            refusal.code, detail, status=refusal.status, hint=format_hook_renewal_hint(hook.deployment)
        ) from None


def _refresh_allocation(spec: AllocationSpec, source: str, digests: Mapping[str, str]) -> AllocationSpec:
    """Return an allocation with the new files, and with its tag in place of an image that the site has pinned."""
    workload, build = spec.workload, spec.workload.build
    tag, _, pin = workload.image.partition("@")
    workload = replace(
        workload,
        image=tag if pin and pin not in source else workload.image,
        files=tuple(replace(file, bundle=digests.get(file.bundle, file.bundle)) for file in workload.files),
        build=build and replace(build, context=digests.get(build.context, build.context)),
    )
    return replace(spec, workload=workload)
