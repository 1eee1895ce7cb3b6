"""The actions that stop an instance, and that collect one which has ended by itself."""

from __future__ import annotations

import logging
import time
from contextlib import suppress
from dataclasses import replace
from typing import Final

from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from deployments.lifecycle.allocation.rules.assignments import EndedReport, ExecutionEnd
from deployments.lifecycle.allocation.services.assignments import list_instances_to_kill
from deployments.models import Allocation
from deployments.remote.lending.pauses import find_eviction_grace_s
from deployments.remote.services.jobs import compute_stop_grace_s
from deployments.rules.states import Desired
from deployments.spec.ensemble.workload.model import GRACE_MAX_S
from deployments.storage.secret.services import load_secret_masks
from node.machine.services.kept_containers import REMOVE_UNWANTED
from node.storage.rules import StorageKind
from node.storage.selectors import is_storage_in_use, load_storage_location
from node.wake import NETWORK_QUEUE, enqueue_now, format_node_queue
from node.workers.rules import is_on_worker_node
from node.workers.stopping import raise_if_stopping
from workers.executors.base import Cause, Execution, ExecutorError, State
from workers.runner import names
from workers.runner.gpu_faults import examine_gpus_after
from workers.runner.hooks import before_stop
from workers.runner.job import Job, Steps, attempt_of
from workers.runner.kept import measure_if_kept, remove_unless_kept
from workers.runner.request import executor_of
from workers.storage.files.mounted import merge_back
from workers.storage.files.results import KEEP_RESULTS, keep_results
from workers.storage.volume.services import SIZES
from workers.storage.volume.unnamed import volumes_rescued
from workers.streams.log.source import keep_logs

logger = logging.getLogger(__name__)
KILLED_EXIT_CODE: Final = 137
GONE: Final = ExecutionEnd(
    Cause.GONE, "its container or sandbox no longer exists, and this node did not remove it"
)


def stop(job: Job) -> Steps:
    """Stop an instance within its grace period."""
    allocation = job.allocation
    asked_ns = allocation.workload.stop_grace_period
    usual_s = NUMBERS.allocation_stop_grace_s if asked_ns is None else min(float(asked_ns) / 1e9, GRACE_MAX_S)
    asked_s = allocation.grace_s if allocation.grace_attempt == allocation.attempt else None
    # A guest's hooks and its own stop share the time that the machine's owner allows.
    allowed_s, began = find_eviction_grace_s(allocation, timezone.now()), time.monotonic()
    usual_s, asked_s = min(usual_s, allowed_s), asked_s and min(asked_s, allowed_s)
    grace_s = compute_stop_grace_s(allocation, timezone.now(), usual_s if asked_s is None else asked_s)
    try:
        executor, handed_over = executor_of(allocation), False
        if (
            grace_s >= usual_s or 0 < grace_s == asked_s
        ):  # a kill, or the end of its lease, leaves no time for this
            handed_over = names.hand_over(job)
            before_stop(job, executor, grace_s)
            left_s = max(0.0, allowed_s - round(time.monotonic() - began))
            grace_s = compute_stop_grace_s(allocation, timezone.now(), min(grace_s, left_s))
        execution = executor.stop(allocation.execution_id, grace_s)
        if handed_over:
            names.follow(allocation)  # at once: nothing answers at its address until then
    except ExecutorError as error:
        # An instance that never ran does not wait for its engine: the comparison removes leftovers once it answers.
        never_ran = allocation.status == Allocation.Status.PENDING and error.cause is Cause.ENGINE_UNREACHABLE
        if error.transient and not never_ran:
            logger.warning("stopping %s: %s; the sweep tries again", allocation.pk, error.detail)
            job.wait(f"waiting: {error.detail}")
            return
        execution = Execution(allocation.execution_id, allocation.pk, allocation.deployment_id, State.GONE)
    # It had done its work before the stop came, and a successor must not repeat that. A hook may have ended it, though.
    completed = execution.cause is Cause.COMPLETED and not allocation.workload.pre_stop
    cause = Cause.COMPLETED if completed else Cause.STOPPED
    ending = ExecutionEnd(cause, execution.detail, execution.exit_code, execution.ended_at)
    if execution.exit_code == KILLED_EXIT_CODE:
        grace_s = 0 if list_instances_to_kill().filter(pk=allocation.pk).exists() else grace_s
        ending = replace(
            ending, cause=Cause.KILLED, detail=f"killed, because it did not end within {grace_s:g} s"
        )
    yield from finish(job, ending)


def collect(job: Job) -> Steps:
    """Finish an instance if its execution has ended."""
    try:
        execution = executor_of(job.allocation).inspect(job.allocation.execution_id)
    except ExecutorError as error:
        logger.warning("inspecting %s: %s", job.allocation.execution_id, error.detail)
        job.wait(job.progress)
        return
    if execution.state is State.EXITED:
        cause = execution.cause or Cause.EXIT_CODE
        yield from finish(job, ExecutionEnd(cause, execution.detail, execution.exit_code, execution.ended_at))
    elif execution.state is State.GONE:
        yield from finish(job, GONE)


def finish(job: Job, ending: ExecutionEnd) -> Steps:
    """Keep the log, the volumes and the results of an attempt, report its end, and then remove its execution."""
    raise_if_stopping()
    allocation = job.allocation
    keep_logs(allocation)
    with suppress(ExecutorError):  # without its executor it has left nothing
        executor = executor_of(allocation)
        if not (
            volumes_rescued(allocation, executor, job.say) and keep_results(allocation, executor, job.say)
        ):
            job.wait()
            return
        measure_if_kept(allocation, executor)
    merge_back(allocation, job.say)
    SIZES.end(allocation)
    ending = examine_gpus_after(allocation, ending)
    ending = replace(ending, detail=load_secret_masks(allocation).mask_text(ending.detail))
    receipt = yield EndedReport(**attempt_of(allocation), ending=ending)
    if not receipt.stored:
        remove_soon(allocation)
        return
    if allocation.parsed_spec.is_load_balanced or allocation.deployment.desired == Desired.RUN:
        names.follow(allocation)
    if allocation.checkpoint_due or _site_takes_copy(allocation):
        enqueue_now(KEEP_RESULTS, allocation.pk, queue=NETWORK_QUEUE)
    try:
        remove_unless_kept(allocation, executor_of(allocation))
    except ExecutorError as error:
        logger.warning("removing %s: %s; the comparison tries again", allocation.execution_id, error.detail)


def _site_takes_copy(allocation: Allocation) -> bool:
    """Say whether the site's worker has to fetch what an attempt has left, or to put it into the site's storage."""
    if is_on_worker_node():
        return bool(allocation.parsed_spec.results) or load_storage_location().kind is not StorageKind.HOME
    return is_storage_in_use()


def remove_soon(allocation: Allocation) -> None:
    """Have the execution of an instance removed that the site has written off or deleted meanwhile."""
    enqueue_now(REMOVE_UNWANTED, queue=format_node_queue(allocation.node_id))
