"""Takes the answers to an orchestrator's messages about a part.

A worker claims a part, sends the message that is due (`wanted.message_due`) and stores the answer as facts. Every
message may be sent twice.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime, timedelta
from typing import Final

from django.db import transaction

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.lifecycle.allocation.services.lifecycle import allocations_write_off
from deployments.models import Allocation, Deployment, Part
from deployments.remote.messages import CommitResponse, JobState, understood, unusable
from deployments.remote.rules.parts import FORBIDDEN, state_when_confirmed
from deployments.remote.services.grants import ensemble_ungrant
from deployments.remote.services.parts import instances_of
from deployments.remote.services.received_reports import gone, part_heard, ports_of, report_take, unreconciled
from deployments.remote.services.wanted import Due
from deployments.rules import states
from deployments.rules.failures import Cause
from deployments.rules.paths import ALLOCATE, COMMIT, PART
from deployments.rules.states import Desired, PartState
from deployments.services.unconfirmed_ends import ends_known, settle
from deployments.storage.volume.remote.selectors import MISSING
from node.peers.exclusions import PEER_ENDED_CODE
from node.volume.person_keys import COMPARE
from node.wake import NETWORK_QUEUE, enqueue_on_commit
from node.workers.claims import claim_row, free_abandoned_claims
from node.workers.rules import is_on_worker_node

# Codes of refusals that soon pass: the message is sent again.
PASSING: Final = frozenset(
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
UNKNOWN: Final = frozenset({"not_found", "stale_epoch", "not_committed"})
ENDING: Final = (PartState.REVERTING, PartState.ENDED)


def part_claim(pk: int, now: datetime) -> Part | None:
    """Claim a part for sending messages to its site; return None if another worker has it."""
    token = claim_row(Part.objects.filter(pk=pk), now=now, lease_s=NUMBERS.part_lease_s)
    if not token:
        return None
    part = Part.objects.select_related("deployment__orchestrator", "deployment__owner").get(pk=pk)
    part.claim = token
    return part


def part_claims_drop() -> None:
    """Free the claims that ended workers of the host node have left."""
    if not is_on_worker_node():
        free_abandoned_claims(Part.objects.all())


def part_moved_on(part: Part) -> bool:
    """Say whether a part has another generation by now. A worker that was woken for it may have found it claimed."""
    return Part.objects.filter(pk=part.pk).exclude(generation=part.generation).exists()


@contextmanager
def _locked(part: Part) -> Iterator[Part]:
    """Yield the part as it is now, under the lock of its deployment. Raise Interrupted if another worker has it."""
    with transaction.atomic():
        deployment = Deployment.objects.select_for_update(no_key=True).get(pk=part.deployment_id)
        if part.claim:
            part.renew(NUMBERS.part_lease_s)
        yield deployment.parts.get(pk=part.pk)


def part_answered(claimed: Part, message: Due, answer: object, now: datetime) -> None:
    """Store the site's answer; the caller then advances the deployment. Raise Refusal if the answer is invalid."""
    with _locked(claimed) as part:
        if message.instance is not None:
            _instance_answered(part, message.instance, accepted=True)
            part_heard(part, now)
            return
        if message.behavior == COMMIT:
            _committed(message, understood(CommitResponse, answer))
            _reached(part, claimed, message)
            part_heard(part, now)
            return
        report, moved_on = understood(JobState, answer), part.generation != claimed.generation
        if message.behavior == PART and report.generation is None:
            raise unusable("it names no Generation")
        if part.whole:
            _reached(part, claimed, message)
        report_take(part, report, now)
        if (
            part.state in ENDING
            and message.generation == part.generation
            and report.status in states.TERMINAL
            and (part.whole or not part.behind)
        ):
            _ended(part, now)
        elif part.state == PartState.REVERTING or part.behind:
            Part.objects.filter(pk=part.pk).update(next_at=now + timedelta(seconds=0 if moved_on else 1))


def _committed(message: Due, answer: CommitResponse) -> None:
    """Store the ports that a site of an earlier release has given."""
    for row in Allocation.objects.filter(pk__in=message.commits).defer("spec"):
        given = answer.ports.get(row.name, [])
        try:
            ports = ports_of(row, [port.public for port in given])
        except (LookupError, ValueError):
            raise unusable(f"the ports of {row} do not match") from None
        host = next((port.host for port in given if port.host), answer.host or row.host)
        Allocation.objects.filter(pk=row.pk).update(ports=ports, host=host.replace("\x00", "")[:255])


def _reached(part: Part, claimed: Part, message: Due) -> None:
    """Note the generation that a site of an earlier release has reached with its answer."""
    if message.generation is not None:
        part.observed_generation = message.generation
        if part.state == claimed.state:
            part.state = state_when_confirmed(PartState(part.state))
        part.save(update_fields=["observed_generation", "state"])
        unreconciled(part.deployment)


def _instance_answered(part: Part, row: Allocation, *, accepted: bool, why: str = "") -> None:
    """Note that a site of an earlier release has answered to the wish for one instance. Its reports tell the rest."""
    unchanged = Allocation.objects.filter(pk=row.pk, generation=row.generation)
    resumes = row.desired == Desired.RUN and row.status == Allocation.Status.PENDING and not row.execution_id
    if resumes and accepted:
        # The next attempt has the next number there, too, so an older report cannot end it.
        unchanged.filter(attempt=row.attempt).update(attempt=row.attempt + 1)
    elif resumes:
        unchanged.update(status=Allocation.Status.FAILED, reason=Cause.REFUSED, detail=why)
        unreconciled(part.deployment)
    unchanged.update(generation=part.observed_generation, desired_attempt=0)


def _ended(part: Part, now: datetime) -> None:
    Part.objects.filter(pk=part.pk).update(
        state=PartState.ENDED,
        observed_generation=part.generation,
        heard_at=now,
        lost_at=None,
        tries=0,
        trouble="",
    )
    allocations_write_off(instances_of(part), Cause.STOPPED, "stopped", now)
    ends_known(instances_of(part))
    settle(part.deployment_id)
    ensemble_ungrant(part.site, part.deployment_id)
    unreconciled(part.deployment)


def part_refused(claimed: Part, message: Due, refusal: Refusal, now: datetime) -> None:
    """Store that the site refused a message. If it does not know the job that it should end, the job has ended."""
    if refusal.code in PASSING and claimed.tries < NUMBERS.part_commit_tries_max * 5:
        part_unreached(claimed, message, refusal.detail, now, passing=True)
        return
    with _locked(claimed) as part:
        if part.generation != claimed.generation:
            return  # the next message says something else
        if part.state in ENDING and refusal.code in {*UNKNOWN, "id_taken"}:
            _ended(part, now)
        elif message.commits or message.behavior == ALLOCATE:
            _not_kept(part, message, refusal.to_problem(), now)
        elif message.instance is not None and refusal.status < 500:
            _instance_answered(part, message.instance, accepted=False, why=refusal.detail)
        else:
            _note_refusal(part, message, refusal, now)
            pause_s = NUMBERS.part_backoff_max_s if part.state in ENDING else NUMBERS.part_poll_s
            _later(part, refusal.detail, now, pause_s)
    if refusal.code == MISSING:
        enqueue_on_commit(COMPARE, claimed.site, queue=NETWORK_QUEUE)


def _note_refusal(part: Part, message: Due, refusal: Refusal, now: datetime) -> None:
    """Store what the refusal of a message that will be sent again tells about the part."""
    row, detail = Part.objects.filter(pk=part.pk), refusal.detail[:1000]
    if refusal.code in {*UNKNOWN, PEER_ENDED_CODE}:
        row.update(
            problem={"detail": detail, "lost": True}
            | ({"parted": detail} if refusal.code == PEER_ENDED_CODE else {})
        )
    if message.behavior != PART:
        # A site that has lost the job has lost this site's right to it, too. Only the answer to a part tells which.
        if not (part.whole or part.behind) and refusal.code in ("not_found", "not_authorized"):
            row.update(generation=part.generation + 1)
        return
    if refusal.code == "not_authorized":
        row.update(problem=part.problem | {FORBIDDEN: True})
    if refusal.code == "not_found":
        gone(instances_of(part), now)
    elif refusal.status < 500 and not part.tries:
        # An earlier generation, or a try without an answer, may have started an instance.
        unbegun = instances_of(part).filter(generation=part.generation, execution_id="")
        allocations_write_off(unbegun.filter(desired__in=states.WANTED), Cause.REFUSED, detail, now)
    unreconciled(part.deployment)


def _not_kept(part: Part, message: Due, problem: dict[str, object], now: datetime) -> None:
    """Note that a site has not kept its bid. Instances that only hold room cannot run, so they have failed."""
    held = Allocation.objects.filter(pk__in=message.commits, desired=Desired.HOLD)
    nodes = ", ".join(held.order_by("ensemble_node").values_list("ensemble_node", flat=True).distinct())
    allocations_write_off(held, Cause.REFUSED, str(problem.get("detail", "")), now)
    state = PartState.REFUSED if message.behavior == ALLOCATE else part.state
    Part.objects.filter(pk=part.pk).update(state=state, problem=problem | {"nodes": nodes}, refused_at=now)
    unreconciled(part.deployment)


def part_unreached(claimed: Part, message: Due, why: str, now: datetime, *, passing: bool = False) -> None:
    """Store that the site could not be reached: give a commit up after a few tries, and send other messages again."""
    with _locked(claimed) as part:
        if message.commits and not passing and part.tries + 1 >= NUMBERS.part_commit_tries_max:
            _not_kept(part, message, {"detail": f"not reached: {why}"[:1000]}, now)
        pause_s = min(NUMBERS.part_backoff_s * 2 ** min(part.tries, 20), NUMBERS.part_backoff_max_s)
        if part.state == PartState.REVERTING and part.tries < 8:
            pause_s = min(pause_s, 2.0)
        _later(part, why, now, pause_s if part.generation == claimed.generation else 0)


def _later(part: Part, why: str, now: datetime, pause_s: float) -> None:
    next_at = now + timedelta(seconds=pause_s)
    Part.objects.filter(pk=part.pk).update(next_at=next_at, tries=part.tries + 1, trouble=why[:500])
