"""Takes the answers to an orchestrator's messages about a part.

A worker claims a part, sends the message that is due (`part_requests.find_due_part_message`) and stores the answer as
facts. Every message may be sent twice.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime, timedelta
from typing import Final

from django.db import transaction

from capabilities.config.numbers import NUMBERS
from capabilities.rules.backoff import compute_backoff_s
from capabilities.rules.refusal import Refusal
from deployments.allocations.services.lifecycle import write_off_allocations
from deployments.models import Allocation, Deployment, Part
from deployments.remote.messages import (
    JobState,
    parse_site_response,
)
from deployments.remote.rules.parts import FORBIDDEN
from deployments.remote.services.grants import revoke_ensemble_access
from deployments.remote.services.part_requests import DuePartMessage
from deployments.remote.services.parts import ENDING, list_part_instances
from deployments.remote.services.received_reports import (
    apply_job_report,
    mark_unreconciled,
    record_part_contact,
    write_off_missing_instances,
)
from deployments.rules import states
from deployments.rules.failures import Cause
from deployments.rules.paths import PART
from deployments.rules.states import Desired, PartState
from deployments.services.unconfirmed_ends import confirm_instance_ends, finalize_outcome
from deployments.volumes.site_selectors import MISSING
from node.peers.exclusions import PEER_ENDED_CODE
from node.peers.rules.releases import RELEASE_TOO_OLD
from node.volumes.person_keys import COMPARE
from node.wake import NETWORK_QUEUE, enqueue_on_commit
from node.workers.claims import claim_row, free_abandoned_claims
from node.workers.rules import is_on_worker_node

# Codes of refusals that soon pass: the message is sent again.
TRANSIENT_CODES: Final = frozenset(
    {
        "previous_epoch_ending",
        "rate_limit_exceeded",
        "mailbox_full",
        "request_timeout",
        "volume_mounted",
        "internal_error",
    }
)
# Codes with which a site says that it has no such job.
UNKNOWN_JOB_CODES: Final = frozenset({"not_found", "stale_epoch", "not_committed"})


def claim_part(pk: int, now: datetime) -> Part | None:
    """Claim a part for sending messages to its site; return None if another worker has it."""
    token = claim_row(Part.objects.filter(pk=pk), now=now, lease_s=NUMBERS.part_lease_s)
    if not token:
        return None
    part = Part.objects.select_related("deployment__orchestrator", "deployment__owner").get(pk=pk)
    part.claim = token
    return part


def release_abandoned_part_claims() -> None:
    """Free the claims that ended workers of the host node have left."""
    if not is_on_worker_node():
        free_abandoned_claims(Part.objects.all())


def has_newer_generation(part: Part) -> bool:
    """Say whether a part has another generation by now. A worker that was woken for it may have found it claimed."""
    return Part.objects.filter(pk=part.pk).exclude(generation=part.generation).exists()


@contextmanager
def _lock_part(part: Part) -> Iterator[Part]:
    """Yield the part as it is now, under the lock of its deployment. Raise Interrupted if another worker has it."""
    with transaction.atomic():
        deployment = Deployment.objects.select_for_update(no_key=True).get(pk=part.deployment_id)
        if part.claim:
            part.renew(NUMBERS.part_lease_s)
        yield deployment.parts.get(pk=part.pk)


def record_part_response(claimed: Part, message: DuePartMessage, response: object, now: datetime) -> None:
    """Store the site's answer; the caller then advances the deployment. Raise Refusal if the answer is invalid."""
    with _lock_part(claimed) as part:
        if message.instance is not None:
            _record_stop_response(part, message.instance)
            record_part_contact(part, now)
            return
        report, moved_on = parse_site_response(JobState, response), part.generation != claimed.generation
        apply_job_report(part, report, now)
        if (
            part.state in ENDING
            and message.generation == part.generation
            and report.status in states.TERMINAL
            and not part.behind
        ):
            _mark_part_ended(part, now)
        elif part.state == PartState.REVERTING or part.behind:
            Part.objects.filter(pk=part.pk).update(next_at=now + timedelta(seconds=0 if moved_on else 1))


def _record_stop_response(part: Part, row: Allocation) -> None:
    """Note that the site has answered the request to stop one instance. Its reports tell the rest."""
    unchanged = Allocation.objects.filter(pk=row.pk, generation=row.generation)
    unchanged.update(generation=part.observed_generation, desired_attempt=0)


def _mark_part_ended(part: Part, now: datetime) -> None:
    Part.objects.filter(pk=part.pk).update(
        state=PartState.ENDED,
        observed_generation=part.generation,
        heard_at=now,
        lost_at=None,
        tries=0,
        trouble="",
    )
    write_off_allocations(list_part_instances(part), Cause.STOPPED, "stopped", now)
    confirm_instance_ends(list_part_instances(part))
    finalize_outcome(part.deployment_id)
    revoke_ensemble_access(part.site, part.deployment_id)
    mark_unreconciled(part.deployment)


def record_part_refusal(claimed: Part, message: DuePartMessage, refusal: Refusal, now: datetime) -> None:
    """Store that the site refused a message. If it does not know the job that it should end, the job has ended."""
    if refusal.code == RELEASE_TOO_OLD:
        # The site may still run the part, and reports it again after its upgrade.
        record_part_unreachable(claimed, message, refusal.detail, now)
        return
    if refusal.code in TRANSIENT_CODES and claimed.tries < NUMBERS.part_commit_tries_max * 5:
        record_part_unreachable(claimed, message, refusal.detail, now, transient=True)
        return
    with _lock_part(claimed) as part:
        if part.generation != claimed.generation:
            return  # the next message says something else
        if part.state in ENDING and refusal.code in {*UNKNOWN_JOB_CODES, "id_taken"}:
            _mark_part_ended(part, now)
        elif message.commits:
            _record_broken_bid(part, message, refusal.to_problem(), now)
        elif message.instance is not None and refusal.status < 500:
            _record_stop_response(part, message.instance)
        else:
            _record_retryable_refusal(part, message, refusal, now)
            pause_s = NUMBERS.part_backoff_max_s if part.state in ENDING else NUMBERS.part_poll_s
            _schedule_retry(part, refusal.detail, now, pause_s)
    if refusal.code == MISSING:
        enqueue_on_commit(COMPARE, claimed.site, queue=NETWORK_QUEUE)


def _record_retryable_refusal(part: Part, message: DuePartMessage, refusal: Refusal, now: datetime) -> None:
    """Store what the refusal of a message that will be sent again tells about the part."""
    row, detail = Part.objects.filter(pk=part.pk), refusal.detail[:1000]
    if refusal.code in {*UNKNOWN_JOB_CODES, PEER_ENDED_CODE}:
        row.update(
            problem={"detail": detail, "lost": True}
            | ({"parted": detail} if refusal.code == PEER_ENDED_CODE else {})
        )
    if message.behavior != PART:
        # A site that has lost the job has lost this site's right to it, too. Only the answer to a part tells which.
        if not part.behind and refusal.code in ("not_found", "not_authorized"):
            row.update(generation=part.generation + 1)
        return
    if refusal.code == "not_authorized":
        row.update(problem=part.problem | {FORBIDDEN: True})
    if refusal.code == "not_found":
        write_off_missing_instances(list_part_instances(part), now)
    elif refusal.status < 500 and not part.tries:
        # An earlier generation, or a try without an answer, may have started an instance.
        unstarted = list_part_instances(part).filter(generation=part.generation, execution_id="")
        write_off_allocations(unstarted.filter(desired__in=states.WANTED), Cause.REFUSED, detail, now)
    mark_unreconciled(part.deployment)


def _record_broken_bid(
    part: Part, message: DuePartMessage, problem: dict[str, object], now: datetime
) -> None:
    """Note that a site has not kept its bid. Instances that only hold room cannot run, so they have failed."""
    held = Allocation.objects.filter(pk__in=message.commits, desired=Desired.HOLD)
    nodes = ", ".join(held.order_by("ensemble_node").values_list("ensemble_node", flat=True).distinct())
    write_off_allocations(held, Cause.REFUSED, str(problem.get("detail", "")), now)
    Part.objects.filter(pk=part.pk).update(problem=problem | {"nodes": nodes}, refused_at=now)
    mark_unreconciled(part.deployment)


def record_part_unreachable(
    claimed: Part, message: DuePartMessage, reason: str, now: datetime, *, transient: bool = False
) -> None:
    """Store that the site could not be reached: give a commit up after a few tries, and send other messages again."""
    with _lock_part(claimed) as part:
        if message.commits and not transient and part.tries + 1 >= NUMBERS.part_commit_tries_max:
            _record_broken_bid(part, message, {"detail": f"not reached: {reason}"[:1000]}, now)
        pause_s = compute_backoff_s(part.tries, NUMBERS.part_backoff_s, NUMBERS.part_backoff_max_s)
        if part.state == PartState.REVERTING and part.tries < 8:
            pause_s = min(pause_s, 2.0)
        _schedule_retry(part, reason, now, pause_s if part.generation == claimed.generation else 0)


def _schedule_retry(part: Part, reason: str, now: datetime, pause_s: float) -> None:
    next_at = now + timedelta(seconds=pause_s)
    Part.objects.filter(pk=part.pk).update(next_at=next_at, tries=part.tries + 1, trouble=reason[:500])
