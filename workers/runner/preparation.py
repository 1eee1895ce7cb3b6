"""Gets an allocation everything that can fail before it runs, while what it replaces still runs."""

from __future__ import annotations

from functools import partial

from capabilities.rules.numbers import NUMBERS
from deployments.allocation.rules.readiness import UNKNOWN
from deployments.allocation.services.names import copies_of
from deployments.ensemble.members.container import BUILD
from deployments.ensemble.model import START_FIRST, UpdateSpec
from deployments.models import Allocation
from deployments.rules.versions import ONE_WRITER
from workers.runner.attempts import upcoming
from workers.runner.request import executor_of, request_of
from workers.executors.base import ExecutionRequest
from workers.files.fetching import with_files
from workers.image.cleaning import with_room
from workers.log.source import Attempt, keep_logs
from workers.secret.fetching import with_secrets


def prepare(allocation: Allocation) -> None:
    """Bring the files, the secrets and the image of a claimed allocation to this node, and check what its start needs.

    Its next attempt is not open yet. Volumes and ports stay untouched, and a repetition is harmless. Raise
    ExecutorError with a named cause, Awaited if its secrets cannot be had now, and Interrupted if the claim is lost.
    """
    attempt = upcoming(allocation)
    request = with_secrets(with_files(request_of(attempt, make_folders=False), attempt), attempt)
    with_room(attempt.node, partial(executor_of(attempt).prepare, request))
    if request.params.get(BUILD) and Attempt(attempt, attempt.attempt).wrote():
        keep_logs(attempt)  # it may never start
    attempt.renew(NUMBERS.step_lease_s, progress="", **_of_predecessor(attempt, request))


def _of_predecessor(attempt: Allocation, request: ExecutionRequest) -> dict[str, object]:
    """Return the fields in which an instance of an update notes what only this node knows of the one before."""
    if attempt.deployment.running_at is None:
        return {}
    running = attempt.deployment.allocations.filter(node=attempt.node_id, status=Allocation.Status.RUNNING)
    before = running.filter(name=attempt.name).first()
    # A further copy opens the ports of the others. The members of a group have different tasks.
    like = before or (None if attempt.workload.group else running.filter(copies_of(attempt)).first())
    executor = executor_of(attempt)
    ports = executor.listening(like.execution_id) if like and like.executor == attempt.executor else None
    if like is None and attempt.workload.copy_of and not attempt.workload.group:
        ports = frozenset([UNKNOWN])
    found: dict[str, object] = {"open_before": sorted(ports or ())}
    if before is None:
        return found
    order = (attempt.workload.update or UpdateSpec()).order
    shares = order != START_FIRST and any(volume.unnamed for volume in before.workload.volumes)
    if attempt.name not in attempt.in_way and (gap := ONE_WRITER if shares else executor.gap(request)):
        found |= {"in_way": [*attempt.in_way, attempt.name], "gap": gap}
    return found
