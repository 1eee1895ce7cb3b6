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
from workers.executors.base import Cause, Execution, ExecutionState, ExecutorError
from workers.executors.registry import get_executors
from workers.images.maintenance import run_reclaiming_disk
from workers.network import membership_sync
from workers.runner import names, preparation
from workers.runner.gpu_faults import require_working_gpus
from workers.runner.health.runner import HEALTH_WAKEUP
from workers.runner.job import ActionSteps, InstanceWork, build_attempt_fields
from workers.runner.request import build_execution_request, get_allocation_executor
from workers.runner.stop_actions import finish_attempt, schedule_orphan_removal
from workers.storage.files.inputs import attach_input_files
from workers.storage.secret.delivery import SecretsUnavailableError, attach_secrets
from workers.storage.volume.services import (
    VOLUME_METER,
    describe_missing_volume_wait,
    describe_volume_copy_wait,
    may_use_volumes,
)
from workers.storage.volume.unnamed import UnnamedVolumes

logger = logging.getLogger(__name__)
Result = TypeVar("Result")


def prepare_instance(job: InstanceWork) -> ActionSteps:
    """Get everything for the next attempt of an instance. A failure is the end of that attempt."""
    job.allocation = preview_next_attempt(job.allocation)
    if not _postpone_if_volume_missing(job) and (
        report := (yield from _run_handling_errors(job, preparation.prepare_attempt))
    ):
        yield report


def start_instance(job: InstanceWork) -> ActionSteps:
    """Start the attempt of an instance, unless it has to wait."""
    allocation = job.allocation
    if allocation.reason == Cause.ENGINE_RESTARTED and (ended := _list_ended_dependencies(allocation)):
        job.ended += ended
        return
    with_volumes = may_use_volumes(allocation)
    # A database must not open files that the one before still writes while it shuts down.
    other = (
        (describe_stopping_writer(allocation) or describe_volume_copy_wait(allocation))
        if with_volumes
        else ""
    )
    if other := other or describe_link_wait(allocation, timezone.now()):
        job.wait(f"waits until {other}")
        return
    if allocation.deployment.has_subnet:
        membership_sync.apply_pending_network_plan(allocation.deployment_id)
    if (with_volumes and _postpone_if_volume_missing(job)) or not (
        execution := (yield from _run_handling_errors(job, _launch))
    ):
        return
    if allocation.deployment.has_subnet:
        # Its names must reach the orchestrator no later than the news of its start, which lets its clients start.
        membership_sync.report_network_changes(allocation.deployment_id)
    receipt = yield StartedReport(
        **build_attempt_fields(allocation),
        at=execution.started_at or timezone.now(),
        address=execution.priv_addr,
        image_check=execution.image_check,
        notes=execution.notes,
        exposed=execution.exposed,
    )
    if receipt.refusal:
        with suppress(ExecutorError):  # the removal kills it anyway
            get_allocation_executor(allocation).kill(allocation.execution_id, Cause.KILLED, receipt.refusal)
        yield from finish_attempt(job, ExecutionEnd(Cause.START_FAILED, receipt.refusal))
    elif not receipt.stored:
        schedule_orphan_removal(allocation)
    else:
        if execution.state is not ExecutionState.RUNNING:
            job.ended.append(allocation.execution_id)
        if allocation.attempt == 1 and with_volumes:
            record_unused_volumes(allocation)
        names.sync_instance_names(allocation)
        if allocation.parsed_spec.healthcheck or execution.image_check:
            HEALTH_WAKEUP.request_reload()  # the health checks would otherwise see the new row only at their next look


def _list_ended_dependencies(allocation: Allocation) -> list[str]:
    """Return the executions that start before this one, and that have ended with the engine without anybody's note."""
    node_executors, ended = get_executors(allocation.node.identity.did), []
    for name, execution_id in list_lower_level_executions(allocation):
        with suppress(ExecutorError):  # the start waits for an engine that is away
            if name in node_executors and node_executors[name].inspect(execution_id).state in (
                ExecutionState.EXITED,
                ExecutionState.GONE,
            ):
                ended.append(execution_id)
    return ended


def _postpone_if_volume_missing(job: InstanceWork) -> bool:
    """Let the job wait if the folder of one of its volumes is gone."""
    allocation = job.allocation
    if gone := describe_missing_volume_wait(allocation):
        job.wait(f"waits: {gone}")
        if allocation.progress != job.progress[:120]:
            text = f"{allocation} {job.progress}"
            record_timeline_event(allocation.deployment, EventKind.NOTICE, text, allocation=allocation)
    return bool(gone)


def _launch(job: InstanceWork) -> Execution:
    allocation = job.allocation
    require_working_gpus(allocation)
    if allocation.parsed_spec.volumes:
        VOLUME_METER.set_deleted_aside(allocation)
    unnamed = UnnamedVolumes(allocation)
    request = replace(build_execution_request(job), unnamed=unnamed)
    request = attach_secrets(attach_input_files(request, allocation), allocation)
    VOLUME_METER.start_charging(allocation, (mount for mount in request.mounts if not mount.new))
    if allocation.parsed_spec.is_load_balanced:
        names.sync_names(
            allocation.deployment_id
        )  # the start fails if the load balancer does not get its ports
    execution = run_reclaiming_disk(
        allocation.node, partial(get_allocation_executor(allocation).start, request)
    )
    # The files that the image has put into a new volume are not charged to the allocation.
    VOLUME_METER.start_charging(allocation, (mount for mount in (*request.mounts, *unnamed.new) if mount.new))
    return execution


def _run_handling_errors(
    job: InstanceWork, work: Callable[[InstanceWork], Result]
) -> Generator[InstanceReport, ReportReceipt, Result | None]:
    """Return the result of a start or a preparation. After a fault, let the instance wait or end, and return None."""
    try:
        return work(job)
    except VolumeBusyError as caught:
        job.wait(f"waits until {caught}")
        return None
    except SecretsUnavailableError as caught:
        job.wait(f"waits for its secrets: {caught}")
        return None
    except ExecutorError as caught:
        error = caught
    except DatabaseFault:
        raise  # that is no fault of the instance, so the sweep tries again
    except Exception as caught:
        # Another try would fail in the same way, until the deadline hides the reason.
        logger.exception("starting %s", job.allocation.pk)
        full = find_disk_full_refusal(caught)
        unknown = "the node could not prepare the allocation; that is no fault of the ensemble, and its log says why"
        error = ExecutorError(Cause.START_FAILED, full.detail if full else unknown)
    detail = load_secret_masks(job.allocation).mask_text(error.detail)
    logger.info("allocation %s did not start: %s: %s", job.allocation.pk, error.cause, detail)
    if error.cause is Cause.ENGINE_UNREACHABLE and error.transient and not job.unwanted:
        job.wait(f"waiting: {detail}")  # the engine may answer again before the deadline
    else:
        yield from finish_attempt(job, ExecutionEnd(error.cause, detail))
    return None
