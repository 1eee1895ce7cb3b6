"""Starts and stops allocations on this node, notes their ends, and advances their deployments.

Bids and tokens are signed with the key of the host node, which a worker node does not have. A worker node therefore
writes what happened into rows, and the worker of the host node takes the next steps. If the wake-up is lost, the
sweep of the host node finds the rows.

Every function here is safe to repeat. An allocation is claimed with one conditional UPDATE and a lease. Executions are
named by allocation and attempt, so starting an existing one adopts it. Ends are conditional updates, too.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import TypeVar

from django.db import Error as DatabaseFault
from django.utils import timezone

from capabilities.rules.full_disk import disk_full
from capabilities.rules.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.allocation.services.kept import kept_of
from deployments.allocation.services.lifecycle import (
    Ending,
    allocation_ended,
    allocation_prepared,
    allocation_started,
    claim,
    claim_end,
    let_go,
    must_stop,
    renew,
    with_execution,
    working_on,
)
from deployments.allocation.services.order import stops_later
from deployments.allocation.services.recovery import noted_as_running_before
from deployments.engine.advance import deployment_advance
from deployments.ensemble.members.container import GRACE, GRACE_MAX_S
from deployments.models import Allocation, Deployment
from deployments.remote.services.jobs import stop_grace_s
from deployments.rules import states
from deployments.rules.events import EventKind
from deployments.secret.services import covers_of
from deployments.services.stop import ADVANCE
from deployments.services.timeline import record
from deployments.subnet.services import links_awaited
from deployments.tracing import following
from deployments.volume.services import writer_ending
from deployments.volume.unnamed import VolumeBusy, note_unused
from node.logger.rules.context import about, bind
from node.wake import NETWORK, wake
from node.workers.rules import on_worker_node
from node.workers.stopping import leave_if_stopping
from workers.runner import names
from workers.runner.attempts import upcoming, upcoming_ended
from workers.runner.hooks import before_stop
from workers.runner.kept import measure_if_kept, remove_unless_kept
from workers.runner.preparation import prepare
from workers.runner.request import executor_of, request_of
from workers.executors.base import (
    Cause,
    Execution,
    ExecutorError,
    State,
)
from workers.files.fetching import with_files
from workers.files.mounted import merge_back
from workers.files.results import KEEP_RESULTS, keep_results
from workers.health.runner import ALARM
from workers.image.cleaning import with_room
from workers.log.source import keep_logs
from workers.secret.fetching import Awaited, with_secrets
from workers.volume.services import SIZES, copy_awaited, volume_awaited
from workers.volume.unnamed import UnnamedVolumes, volumes_rescued

# The exit code of a process that was killed.
KILLED = 137
Result = TypeVar("Result")
# Records the end of an attempt, and says whether this worker has done so.
End = Callable[[Allocation, Ending], bool]


def advance(deployment_id: str) -> str:
    """Advance the deployment as far as possible and return its status.

    A worker node asks the host node to do so, and returns "".
    """
    if not on_worker_node():
        return deployment_advance(deployment_id)
    wake(ADVANCE, deployment_id, queue="orchestrator")
    return ""


logger = logging.getLogger(__name__)
# Executions that have ended and are being removed right now, each with its deployment.
REMOVING: dict[str, str] = {}
# Executions whose end was reported before their row said that they run. `allocation_start` looks at them again.
ENDED_EARLY: set[str] = set()


@about("allocation")
def allocation_start(allocation_id: str) -> None:
    """Start the allocation if it waits for its start and no other worker has claimed it."""
    allocation = claim(allocation_id, now=timezone.now(), lease_s=NUMBERS.step_lease_s)
    if allocation is not None and allocation.reason == Cause.ENGINE_RESTARTED:
        allocation = _in_order(allocation)
    if allocation is not None:
        with working_on(allocation):
            _start_claimed(allocation)


def _start_claimed(allocation: Allocation) -> None:
    if allocation.stopping:
        _stop_claimed(allocation, _usual_grace_s(allocation.pk))
        return
    if allocation.desired == states.Desired.STANDBY:
        if prepare_claimed(allocation):
            allocation_prepared(allocation)
            advance(allocation.deployment_id)
        return
    if other := writer_ending(allocation) or copy_awaited(allocation):
        # A database must not open files that the one before still writes while it shuts down. The sweep tries again.
        let_go(allocation, progress=f"waits until {other}")
        return
    if links := links_awaited(allocation, timezone.now()):
        let_go(allocation, progress=f"waits until {links}")
        return
    execution = _tried(allocation, partial(_start, allocation), allocation_ended)
    if execution is None:
        return
    try:
        started = allocation_started(
            allocation,
            priv_addr=execution.priv_addr,
            started_at=execution.started_at or timezone.now(),
            image_check=execution.image_check,
            notes=execution.notes,
            exposed=execution.exposed,
        )
    except Refusal as refusal:
        # The commit has expired: an execution without resources must not continue.
        with suppress(ExecutorError):  # the removal kills it anyway
            executor_of(allocation).kill(allocation.execution_id, Cause.KILLED, refusal.detail)
        _finish(allocation, Ending(Cause.START_FAILED, refusal.detail))
        return
    if started:
        if allocation.attempt == 1:
            note_unused(allocation)
        names.follow(allocation)
        ALARM.rows()  # wakes the health checks, which would otherwise see the new row only at their next look
        advance(allocation.deployment_id)
    # A short task may have ended, or a stop may have been requested, before the row said running.
    if execution.state is not State.RUNNING or allocation.execution_id in ENDED_EARLY:
        ENDED_EARLY.discard(allocation.execution_id)
        collect(allocation.execution_id)
    if must_stop(allocation.pk):
        allocation_stop(allocation.pk)


def _start(allocation: Allocation) -> Execution:
    if allocation.workload.volumes:
        SIZES.make_way(allocation)
    unnamed = UnnamedVolumes(allocation)
    request = replace(request_of(allocation), unnamed=unnamed)
    request = with_secrets(with_files(request, allocation), allocation)
    SIZES.begin(allocation, (mount for mount in request.mounts if not mount.new))
    if allocation.workload.fronted:
        names.arrange(allocation.deployment_id)  # the start fails if the front does not get its ports
    execution = with_room(allocation.node, partial(executor_of(allocation).start, request))
    # The files that the image has put into a new volume are not charged to the allocation.
    SIZES.begin(allocation, (mount for mount in (*request.mounts, *unnamed.new) if mount.new))
    return execution


def prepare_claimed(allocation: Allocation) -> bool:
    """Prepare a claimed allocation whose next attempt is not open yet. Return True if it is ready, and still claimed.

    Otherwise the claim is given up: the allocation waits, or it has ended as after a failed start.
    """

    def work() -> bool:
        prepare(allocation)
        return True

    return bool(_tried(upcoming(allocation), work, upcoming_ended))


def _tried(allocation: Allocation, work: Callable[[], Result], end: End) -> Result | None:
    """Return the result of a start or a preparation. After a fault, let the allocation wait or end, and return None."""
    if gone := volume_awaited(allocation):
        waits = f"waits: {gone}"
        if allocation.progress != waits[:120]:
            record(allocation.deployment, EventKind.NOTICE, f"{allocation} {waits}", allocation=allocation)
        let_go(allocation, progress=waits)
        return None
    try:
        return work()
    except VolumeBusy as fault:
        let_go(allocation, progress=f"waits until {fault}")
    except Awaited as fault:
        let_go(allocation, progress=f"waits for its secrets: {fault}"[:120])
    except ExecutorError as error:
        _failed_to_start(allocation, error, end)
    except DatabaseFault:
        raise  # a fault of the database is not one of the allocation: the sweep tries again after the lease
    except Exception as error:
        # Another try would fail in the same way, until the deadline hides the reason.
        logger.exception("starting %s", allocation.pk)
        full = disk_full(error)
        unknown = f"the node could not prepare the allocation: {type(error).__name__}: {error}"
        _failed_to_start(allocation, ExecutorError(Cause.START_FAILED, full.detail if full else unknown), end)
    return None


def _in_order(allocation: Allocation) -> Allocation | None:
    """Return the claimed allocation if it may start now that its engine has restarted.

    The engine ended what it depends on, too. If those ends are not noted yet, note them: then it has to wait.
    """
    before = noted_as_running_before(allocation)
    if not before:
        return allocation
    let_go(allocation, progress=allocation.progress)
    for execution_id in before:
        collect(execution_id)
    return claim(allocation.pk, now=timezone.now(), lease_s=NUMBERS.step_lease_s)


def _failed_to_start(allocation: Allocation, error: ExecutorError, end: End) -> None:
    allocation.refresh_from_db(fields=["desired", "desired_attempt"])
    detail = covers_of(allocation).masked(error.detail)
    logger.info("allocation %s did not start: %s: %s", allocation.pk, error.cause, detail)
    if error.cause == Cause.ENGINE_UNREACHABLE and error.transient and not allocation.stopping:
        # The engine may answer again before the deadline, so the sweep tries again.
        let_go(allocation, progress=f"waiting: {detail}")
        return
    cause = Cause.STOPPED if allocation.stopping else error.cause
    _finish(allocation, Ending(cause, detail), end)


@about("allocation")
def allocation_stop(allocation_id: str) -> None:
    """Stop the allocation if a stop is requested and no other worker has claimed it."""
    if stops_later(allocation_id):
        return  # the end of the other one wakes this worker again
    grace_s = _usual_grace_s(allocation_id)
    allocation = claim(allocation_id, now=timezone.now(), lease_s=NUMBERS.step_lease_s + grace_s)
    if allocation is None:
        return
    if not allocation.stopping:
        allocation.release()  # a late message has found the next attempt, which is due to start
        return
    with working_on(allocation):
        _stop_claimed(allocation, grace_s)


def _usual_grace_s(allocation_id: str) -> float:
    """Return the time that the ensemble gives the allocation to end, or the usual one."""
    found = Allocation.objects.filter(pk=allocation_id).values_list(
        f"spec__execution__params__{GRACE}", flat=True
    )
    asked = found.first()
    return NUMBERS.allocation_stop_grace_s if asked is None else min(float(asked) / 1e9, GRACE_MAX_S)


def _stop_claimed(allocation: Allocation, grace_s: float) -> None:
    try:
        executor = executor_of(allocation)
        usual_s, grace_s = grace_s, stop_grace_s(allocation, timezone.now(), grace_s)
        # After the end of its lease there is no time for that.
        if handed := grace_s == usual_s and names.hand_over(allocation):
            allocation.renew(NUMBERS.step_lease_s + grace_s, progress="")
        if grace_s == usual_s:
            before_stop(allocation, executor, grace_s)
            grace_s = stop_grace_s(allocation, timezone.now(), grace_s)
        execution = executor.stop(allocation.execution_id, grace_s)
        if handed:
            names.follow(allocation)  # at once: nothing answers at its address until then
    except ExecutorError as error:
        # An allocation that never ran does not wait for its engine: the sweep removes leftovers once it answers.
        never_ran = allocation.status == Allocation.Status.PENDING and error.cause == Cause.ENGINE_UNREACHABLE
        if error.transient and not never_ran:
            logger.warning("stopping %s: %s; the sweep tries again", allocation.pk, error.detail)
            let_go(allocation, progress=f"waiting: {error.detail}")
            return
        execution = Execution(allocation.execution_id, allocation.pk, allocation.deployment_id, State.GONE)
    detail = execution.detail
    if execution.exit_code == KILLED:
        detail = f"killed, because it did not end within {grace_s:g} s"
    _finish(allocation, Ending(Cause.STOPPED, detail, execution.exit_code, execution.ended_at))


def collect(execution_id: str) -> None:
    """If the execution has ended, store its cause and its log, and remove it. Every event and sweep calls this."""
    ENDED_EARLY.add(execution_id)  # before the row is read, or a start that ends right now would miss it
    allocation = with_execution(execution_id)
    if allocation is not None and allocation.status == Allocation.Status.PENDING:
        return
    ENDED_EARLY.discard(execution_id)
    if allocation is None or allocation.status != Allocation.Status.RUNNING:
        return
    with (
        bind(allocation=allocation.public_id, deployment=allocation.deployment_id),
        following("allocation_collect", allocation.deployment_id),
    ):
        _collect(allocation)


def _collect(allocation: Allocation) -> None:
    execution_id = allocation.execution_id
    try:
        execution = executor_of(allocation).inspect(execution_id)
    except ExecutorError as error:
        logger.warning("inspecting %s: %s", execution_id, error.detail)
        return
    if execution.state == State.EXITED:
        ending = Ending(
            execution.cause or Cause.EXIT_CODE, execution.detail, execution.exit_code, execution.ended_at
        )
    elif execution.state == State.GONE:
        ending = Ending(
            Cause.GONE, "its container or sandbox no longer exists, and this node did not remove it"
        )
    else:
        return
    # An event, a sweep and the start itself may all see the same end: only one of them may handle it.
    if claim_end(allocation, now=timezone.now(), lease_s=NUMBERS.step_lease_s):
        with working_on(allocation):
            _finish(allocation, ending)


def _finish(allocation: Allocation, ending: Ending, end: End = allocation_ended) -> None:
    """Store the log and the end, remove the execution, and advance the deployment.

    The removal comes before the deployment's own end, so a Completed deployment has left only kept containers.
    """
    leave_if_stopping()
    ending = replace(ending, detail=covers_of(allocation).masked(ending.detail))
    keep_logs(allocation)
    with suppress(ExecutorError):  # without its executor it has left nothing
        alive = partial(renew, allocation)
        executor = executor_of(allocation)
        if not (volumes_rescued(allocation, executor, alive) and keep_results(allocation, executor, alive)):
            let_go(allocation)  # the sweep comes back when the engine answers
            return
        measure_if_kept(allocation, executor)
    merge_back(allocation, partial(renew, allocation))
    SIZES.end(allocation)
    REMOVING[allocation.execution_id] = allocation.deployment_id
    try:
        if not end(allocation, ending):
            return  # the worker that has the claim now may still read from the execution
        if allocation.workload.fronted or allocation.deployment.desired == states.Desired.RUN:
            names.follow(allocation)
        if on_worker_node() and allocation.workload.results:
            wake(KEEP_RESULTS, allocation.pk, queue=NETWORK)
        remove_unless_kept(allocation, executor_of(allocation))
    except ExecutorError as error:
        logger.warning("removing %s: %s; the sweep tries again", allocation.execution_id, error.detail)
    finally:
        REMOVING.pop(allocation.execution_id, None)
        ENDED_EARLY.discard(allocation.execution_id)
    if allocation.deployment_id in list(REMOVING.values()):
        return  # the removal of the deployment's last execution advances it
    if Deployment.objects.filter(pk=allocation.deployment_id, status__in=states.TERMINAL).exists():
        # Another process has ended the deployment, and its clean-up may have found this execution in the network.
        with suppress(ExecutorError):
            executor_of(allocation).remove_deployment(
                allocation.deployment_id, kept_of(allocation.deployment_id)
            )
    advance(allocation.deployment_id)
