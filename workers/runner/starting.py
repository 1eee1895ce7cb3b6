"""The actions that prepare and start an instance. A second start of an attempt adopts its execution."""

from __future__ import annotations

import logging
from collections.abc import Callable, Generator
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import TypeVar

from django.db import Error as DatabaseFault
from django.utils import timezone

from capabilities.rules.full_disk import find_disk_full_refusal
from deployments.access.subnet.services import describe_link_wait
from deployments.lifecycle.allocation.rules.assignments import (
    ExecutionEnd,
    InstanceReport,
    ReportReceipt,
    StartedReport,
)
from deployments.lifecycle.allocation.services.recovery import (
    list_lower_level_executions,
    preview_next_attempt,
)
from deployments.models import Allocation
from deployments.rules.events import EventKind
from deployments.services.timeline import record_timeline_event
from deployments.storage.secret.services import load_secret_masks
from deployments.storage.volume.services import describe_stopping_writer
from deployments.storage.volume.unnamed import VolumeBusyError, record_unused_volumes
from workers.executors.base import Cause, Execution, ExecutorError, State
from workers.executors.registry import executors
from workers.images.cleaning import with_room
from workers.network import joining
from workers.runner import names, preparation
from workers.runner.ending import finish, remove_soon
from workers.runner.gpu_faults import require_working_gpus
from workers.runner.health.runner import ALARM
from workers.runner.job import Job, Steps, attempt_of
from workers.runner.request import executor_of, request_of
from workers.storage.files.fetching import with_files
from workers.storage.secret.fetching import Awaited, with_secrets
from workers.storage.volume.services import SIZES, copy_awaited, may_meet_volumes, volume_awaited
from workers.storage.volume.unnamed import UnnamedVolumes

logger = logging.getLogger(__name__)
Result = TypeVar("Result")


def prepare(job: Job) -> Steps:
    """Get everything for the next attempt of an instance. A failure is the end of that attempt."""
    job.allocation = preview_next_attempt(job.allocation)
    if not _waits_for_folder(job) and (report := (yield from _tried(job, preparation.prepare))):
        yield report


def start(job: Job) -> Steps:
    """Start the attempt of an instance, unless it has to wait."""
    allocation = job.allocation
    if allocation.reason == Cause.ENGINE_RESTARTED and (ended := _ended_before(allocation)):
        job.ended += ended
        return
    with_volumes = may_meet_volumes(allocation)
    # A database must not open files that the one before still writes while it shuts down.
    other = (describe_stopping_writer(allocation) or copy_awaited(allocation)) if with_volumes else ""
    if other := other or describe_link_wait(allocation, timezone.now()):
        job.wait(f"waits until {other}")
        return
    if allocation.deployment.has_subnet:
        joining.catch_up(allocation.deployment_id)
    if (with_volumes and _waits_for_folder(job)) or not (execution := (yield from _tried(job, _launch))):
        return
    if allocation.deployment.has_subnet:
        # Its names must reach the orchestrator no later than the news of its start, which lets its clients start.
        joining.follow(allocation.deployment_id)
    receipt = yield StartedReport(
        **attempt_of(allocation),
        at=execution.started_at or timezone.now(),
        address=execution.priv_addr,
        image_check=execution.image_check,
        notes=execution.notes,
        exposed=execution.exposed,
    )
    if receipt.refusal:
        with suppress(ExecutorError):  # the removal kills it anyway
            executor_of(allocation).kill(allocation.execution_id, Cause.KILLED, receipt.refusal)
        yield from finish(job, ExecutionEnd(Cause.START_FAILED, receipt.refusal))
    elif not receipt.stored:
        remove_soon(allocation)
    else:
        if execution.state is not State.RUNNING:
            job.ended.append(allocation.execution_id)
        if allocation.attempt == 1 and with_volumes:
            record_unused_volumes(allocation)
        names.follow(allocation)
        if allocation.parsed_spec.healthcheck or execution.image_check:
            ALARM.rows()  # the health checks would otherwise see the new row only at their next look


def _ended_before(allocation: Allocation) -> list[str]:
    """Return the executions that start before this one, and that have ended with the engine without anybody's note."""
    having, ended = executors(allocation.node.identity.did), []
    for name, execution_id in list_lower_level_executions(allocation):
        with suppress(ExecutorError):  # the start waits for an engine that is away
            if name in having and having[name].inspect(execution_id).state in (State.EXITED, State.GONE):
                ended.append(execution_id)
    return ended


def _waits_for_folder(job: Job) -> bool:
    """Let the job wait if the folder of one of its volumes is gone."""
    allocation = job.allocation
    if gone := volume_awaited(allocation):
        job.wait(f"waits: {gone}")
        if allocation.progress != job.progress[:120]:
            text = f"{allocation} {job.progress}"
            record_timeline_event(allocation.deployment, EventKind.NOTICE, text, allocation=allocation)
    return bool(gone)


def _launch(job: Job) -> Execution:
    allocation = job.allocation
    require_working_gpus(allocation)
    if allocation.parsed_spec.volumes:
        SIZES.make_way(allocation)
    unnamed = UnnamedVolumes(allocation)
    request = replace(request_of(job), unnamed=unnamed)
    request = with_secrets(with_files(request, allocation), allocation)
    SIZES.begin(allocation, (mount for mount in request.mounts if not mount.new))
    if allocation.parsed_spec.is_load_balanced:
        names.arrange(allocation.deployment_id)  # the start fails if the load balancer does not get its ports
    execution = with_room(allocation.node, partial(executor_of(allocation).start, request))
    # The files that the image has put into a new volume are not charged to the allocation.
    SIZES.begin(allocation, (mount for mount in (*request.mounts, *unnamed.new) if mount.new))
    return execution


def _tried(
    job: Job, work: Callable[[Job], Result]
) -> Generator[InstanceReport, ReportReceipt, Result | None]:
    """Return the result of a start or a preparation. After a fault, let the instance wait or end, and return None."""
    try:
        return work(job)
    except VolumeBusyError as fault:
        job.wait(f"waits until {fault}")
        return None
    except Awaited as fault:
        job.wait(f"waits for its secrets: {fault}")
        return None
    except ExecutorError as fault:
        error = fault
    except DatabaseFault:
        raise  # that is no fault of the instance, so the sweep tries again
    except Exception as fault:
        # Another try would fail in the same way, until the deadline hides the reason.
        logger.exception("starting %s", job.allocation.pk)
        full = find_disk_full_refusal(fault)
        unknown = "the node could not prepare the allocation; that is no fault of the ensemble, and its log says why"
        error = ExecutorError(Cause.START_FAILED, full.detail if full else unknown)
    detail = load_secret_masks(job.allocation).mask_text(error.detail)
    logger.info("allocation %s did not start: %s: %s", job.allocation.pk, error.cause, detail)
    if error.cause is Cause.ENGINE_UNREACHABLE and error.transient and not job.unwanted:
        job.wait(f"waiting: {detail}")  # the engine may answer again before the deadline
    else:
        yield from finish(job, ExecutionEnd(error.cause, detail))
    return None
