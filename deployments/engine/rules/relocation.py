"""Moves ensemble nodes, with their volumes, to other machines.

A move is an update in which instances are outdated because of their machine. The volumes are copied while the old
instances run. Then those stop, the remaining changes are copied, and the new instances start.
"""

from collections.abc import Iterator
from datetime import datetime, timedelta

from capabilities.config.numbers import NUMBERS
from capabilities.rules.statements import PlainText
from deployments.engine.facts import DeploymentFacts
from deployments.engine.plan import Abandon, Action, CopyVolumes, FinishVolumeCopy, StartMove
from deployments.engine.rules import wording
from deployments.engine.rules.retirement import can_relocate
from deployments.engine.subjects import Instance
from deployments.ensemble.model import AllocationType
from deployments.rules.failures import Cause
from deployments.rules.states import Interruption, TransferState
from deployments.statements.absences import MayRunTwice
from deployments.statements.steps import ReadyToCopyVolumes, VolumesUnused


def start_move_on_notice(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """Move ensemble nodes off machines that are about to be reclaimed, unless that would lose files."""
    leave_reason = [instance for instance in facts.current.values() if _has_to_leave(facts, instance)]
    if not leave_reason or facts.update is not None or facts.running_at is None:
        return
    if facts.moved_at is not None and now < facts.moved_at + timedelta(seconds=NUMBERS.move_again_s):
        return
    leaving = [instance for instance in leave_reason if _should_move(facts, instance)]
    if leaving:
        first = leaving[0]
        reason = PlainText(first.notice) if first.notice else wording.explain_reclaim(first.machine)
        yield StartMove(reason, {instance.node: instance.machine for instance in leaving})


def _should_move(facts: DeploymentFacts, instance: Instance) -> bool:
    if facts.is_outdated(instance) or facts.version[instance.name].pinned:
        return False
    if instance.bound_to_machine and not instance.machine.moves_services:
        return False  # it would lose the files of its container
    spec = facts.version[instance.name].spec
    # A task without volumes gains nothing by leaving early.
    return spec.type == AllocationType.SERVICE or bool(spec.volumes)


def _has_to_leave(facts: DeploymentFacts, instance: Instance) -> bool:
    if instance.notice and (instance.active or can_relocate(instance)):
        return True
    # Its volumes would tie it to the machine that has evicted it, however much capacity others have.
    stranded = (
        instance.interruption is Interruption.EVICTED and instance.name in facts.missing and instance.retired
    )
    can_be_given_up = instance.awaits_resume and not (instance.checkpoint_due or facts.is_outdated(instance))
    return (stranded or can_be_given_up) and bool(facts.version[instance.name].spec.volumes)


def abandon_offline_jobs(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """Let a move from the last copy go on without the end or the results of the jobs that it has retired."""
    if facts.move is None or not facts.move.from_copy:
        return
    for job in facts.current.values():
        is_awaited = job.checkpoint_due or job in facts.dispatched
        is_hopeless = job.checkpoint_problem or facts.find_absence(job)
        if job.retired and job.resume and job.cause != Cause.ABANDONED and is_awaited and is_hopeless:
            yield Abandon(MayRunTwice(job.machine.name), (job,))


def advance_volume_copy(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """Start copying the volumes once the new instances are prepared, and finish once the old ones have stopped."""
    if (move := facts.move) is None or facts.unprepared_nodes:
        return
    has_writers = any(facts.is_misplaced(instance) for instance in facts.dispatched)
    if move.copying is None:
        yield CopyVolumes(ReadyToCopyVolumes())
    elif move.copying in (TransferState.COPYING, TransferState.CAUGHT_UP) and not has_writers:
        yield FinishVolumeCopy(VolumesUnused())
