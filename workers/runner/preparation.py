"""Does the steps of a start that can fail in advance, while the instance being replaced still runs.

Three problems appear only at the start: a port that another program uses, a missing device, and a missing command that
a mount or a provisioning script should have supplied.

A failed preparation is recorded as an attempt that did not start. The output of a build begins the first attempt's
log.
"""

from functools import partial

from deployments.allocations.rules.assignments import PreparedReport
from deployments.allocations.rules.readiness import UNKNOWN
from deployments.ensemble.model import START_FIRST, UpdateSpec
from deployments.models import Allocation
from deployments.networks.names import build_replicas_filter
from deployments.rules.versions import ONE_WRITER
from workers.executors.order import ExecutionRequest
from workers.images.maintenance import run_reclaiming_disk
from workers.logs.source import AttemptLog, store_attempt_log
from workers.runner.action import RunningAction, build_attempt_fields
from workers.runner.request import build_execution_request, get_allocation_executor
from workers.secrets.delivery import attach_secrets
from workers.uploads.inputs import attach_input_files


def prepare_attempt(action: RunningAction) -> PreparedReport:
    """Fetch the files, secrets and image of an upcoming attempt, and check that it can start.

    Idempotent, and touches neither volumes nor ports. Raise ExecutorError on failure, and SecretsUnavailableError if
    the secrets cannot be fetched yet.
    """
    attempt = action.allocation
    request = build_execution_request(action, make_folders=False)
    request = attach_input_files(request, attempt)
    request = attach_secrets(request, attempt)
    run_reclaiming_disk(attempt.node, partial(get_allocation_executor(attempt).prepare, request))
    if request.workload.build and AttemptLog(attempt, attempt.attempt).has_output():
        store_attempt_log(attempt)  # keep the build log even if the attempt never starts
    if attempt.deployment.running_at is None:
        return PreparedReport(**build_attempt_fields(attempt))
    running = attempt.deployment.allocations.filter(node=attempt.node_id, status=Allocation.Status.RUNNING)
    predecessor = running.filter(name=attempt.name).first()
    sibling = predecessor
    if sibling is None and not attempt.parsed_spec.group:
        # A new replica should open the same ports as the others. Members of a group may have different roles.
        sibling = running.filter(build_replicas_filter(attempt)).first()
    overlap_obstacle = ""
    if predecessor and attempt.name not in attempt.blocked_by:
        overlap_obstacle = _describe_overlap_obstacle(attempt, predecessor, request)
    return PreparedReport(
        **build_attempt_fields(attempt),
        predecessor_ports=_list_expected_ports(attempt, sibling),
        blocked_reason=overlap_obstacle,
    )


def _list_expected_ports(attempt: Allocation, sibling: Allocation | None) -> tuple[str, ...]:
    """Return the ports that a new instance is expected to open: those on which `sibling` listens."""
    if sibling is None:
        is_replica = attempt.parsed_spec.copy_of and not attempt.parsed_spec.group
        return (UNKNOWN,) if is_replica else ()
    if sibling.executor != attempt.executor:
        return ()
    ports = get_allocation_executor(attempt).find_listening_ports(sibling.execution_id)
    return tuple(sorted(ports or ()))


def _describe_overlap_obstacle(
    attempt: Allocation, predecessor: Allocation, request: ExecutionRequest
) -> str:
    """Return a node-local reason why the predecessor must stop first, or an empty string."""
    order = (attempt.parsed_spec.update or UpdateSpec()).order
    if order != START_FIRST and any(volume.unnamed for volume in predecessor.parsed_spec.volumes):
        return ONE_WRITER
    return get_allocation_executor(attempt).describe_overlap_obstacle(request)
