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
from workers.images.cleaning import with_room
from workers.runner.job import Job, attempt_of
from workers.runner.request import executor_of, request_of
from workers.storage.files.fetching import with_files
from workers.storage.secret.fetching import with_secrets
from workers.streams.log.source import Attempt, keep_logs


def prepare(job: Job) -> PreparedReport:
    """Bring the files, the secrets and the image of an upcoming attempt to this node, and check what its start needs.

    Volumes and ports stay untouched, and a repetition is harmless. Raise ExecutorError with a named cause, and Awaited
    if its secrets cannot be had now.
    """
    attempt = job.allocation
    request = with_secrets(with_files(request_of(job, make_folders=False), attempt), attempt)
    with_room(attempt.node, partial(executor_of(attempt).prepare, request))
    if request.workload.build and Attempt(attempt, attempt.attempt).wrote():
        keep_logs(attempt)  # it may never start
    if attempt.deployment.running_at is None:
        return PreparedReport(**attempt_of(attempt))
    running = attempt.deployment.allocations.filter(node=attempt.node_id, status=Allocation.Status.RUNNING)
    before = running.filter(name=attempt.name).first()
    # A further copy opens the ports of the others. The members of a group have different tasks.
    like = before or (
        None if attempt.parsed_spec.group else running.filter(build_replicas_filter(attempt)).first()
    )
    gap = _gap(attempt, before, request) if before and attempt.name not in attempt.in_way else ""
    return PreparedReport(**attempt_of(attempt), open_before=_ports_expected(attempt, like), gap=gap)


def _ports_expected(attempt: Allocation, like: Allocation | None) -> tuple[str, ...]:
    """Return the ports that an instance of an update has to open, because one `like` it has them open."""
    if like is None:
        return (UNKNOWN,) if attempt.parsed_spec.copy_of and not attempt.parsed_spec.group else ()
    ports = executor_of(attempt).listening(like.execution_id) if like.executor == attempt.executor else None
    return tuple(sorted(ports or ()))


def _gap(attempt: Allocation, before: Allocation, request: ExecutionRequest) -> str:
    """Return why the instance before has to end first, as far as only this node knows it."""
    order = (attempt.parsed_spec.update or UpdateSpec()).order
    if order != START_FIRST and any(volume.unnamed for volume in before.parsed_spec.volumes):
        return ONE_WRITER
    return executor_of(attempt).gap(request)
