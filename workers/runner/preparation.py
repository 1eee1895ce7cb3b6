"""Gets an allocation everything that can fail before it runs, while what it replaces still runs."""

from __future__ import annotations

from functools import partial

from deployments.lifecycle.allocation.rules.assignments import PreparedReport
from deployments.lifecycle.allocation.rules.readiness import UNKNOWN
from deployments.lifecycle.allocation.services.names import build_replicas_filter
from deployments.models import Allocation
from deployments.rules.versions import ONE_WRITER
from deployments.spec.ensemble.model import START_FIRST, UpdateSpec
from workers.executors.order import ExecutionRequest
from workers.images.maintenance import run_reclaiming_disk
from workers.runner.job import InstanceWork, build_attempt_fields
from workers.runner.request import build_execution_request, get_allocation_executor
from workers.storage.files.inputs import attach_input_files
from workers.storage.secret.delivery import attach_secrets
from workers.streams.log.source import AttemptLog, store_attempt_log


def prepare_attempt(job: InstanceWork) -> PreparedReport:
    """Bring the files, the secrets and the image of an upcoming attempt to this node, and check what its start needs.

    Volumes and ports stay untouched, and a repetition is harmless. Raise ExecutorError with a named cause, and Awaited
    if its secrets cannot be had now.
    """
    attempt = job.allocation
    request = attach_secrets(
        attach_input_files(build_execution_request(job, make_folders=False), attempt), attempt
    )
    run_reclaiming_disk(attempt.node, partial(get_allocation_executor(attempt).prepare, request))
    if request.workload.build and AttemptLog(attempt, attempt.attempt).has_output():
        store_attempt_log(attempt)  # it may never start
    if attempt.deployment.running_at is None:
        return PreparedReport(**build_attempt_fields(attempt))
    running = attempt.deployment.allocations.filter(node=attempt.node_id, status=Allocation.Status.RUNNING)
    predecessor = running.filter(name=attempt.name).first()
    # A further copy opens the ports of the others. The members of a group have different tasks.
    sibling = predecessor or (
        None if attempt.parsed_spec.group else running.filter(build_replicas_filter(attempt)).first()
    )
    gap = (
        _describe_overlap_obstacle(attempt, predecessor, request)
        if predecessor and attempt.name not in attempt.in_way
        else ""
    )
    return PreparedReport(
        **build_attempt_fields(attempt), open_before=_list_expected_ports(attempt, sibling), gap=gap
    )


def _list_expected_ports(attempt: Allocation, sibling: Allocation | None) -> tuple[str, ...]:
    """Return the ports that an instance of an update has to open, because one `sibling` it has them open."""
    if sibling is None:
        return (UNKNOWN,) if attempt.parsed_spec.copy_of and not attempt.parsed_spec.group else ()
    ports = (
        get_allocation_executor(attempt).find_listening_ports(sibling.execution_id)
        if sibling.executor == attempt.executor
        else None
    )
    return tuple(sorted(ports or ()))


def _describe_overlap_obstacle(
    attempt: Allocation, predecessor: Allocation, request: ExecutionRequest
) -> str:
    """Return why the instance before has to end first, as far as only this node knows it."""
    order = (attempt.parsed_spec.update or UpdateSpec()).order
    if order != START_FIRST and any(volume.unnamed for volume in predecessor.parsed_spec.volumes):
        return ONE_WRITER
    return get_allocation_executor(attempt).describe_overlap_obstacle(request)
