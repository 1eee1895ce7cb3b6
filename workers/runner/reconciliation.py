"""Compares the rows with what runs on this node, and repairs both.

* An allocation whose row says running is finished when its execution has ended.
* An execution with this node's label is removed when its row has ended or does not exist, unless it is kept.
* The names and load balancers of deployments are updated to match their rows.
* Starts, stops and steps of deployments whose wake-up was lost are done now.
"""

import logging
from collections.abc import Collection, Iterable, Iterator
from contextlib import contextmanager, suppress
from datetime import datetime

from django.utils import timezone

from deployments.allocations.services.assignments import list_instances_to_kill
from deployments.allocations.services.kept_containers import (
    list_kept_containers,
    map_kept_containers,
)
from deployments.allocations.services.lifecycle import select_allocation_relations
from deployments.allocations.services.usage import check_idle_gpus
from deployments.engine.advance import (
    complete_drain_if_empty,
    handle_freed_resources,
    list_advanceable_deployments,
)
from deployments.machines.notice import sync_eviction_notices
from deployments.machines.reconciliation import repair_ledger
from deployments.models import Allocation, Deployment
from deployments.monitoring.tracing import trace_deployment
from deployments.networks.names import list_deployments_with_layout
from deployments.remote.services.part_messages import release_abandoned_part_claims
from deployments.rules import states
from deployments.services.stop import list_overdue_attempts, stop_overdue_deployments
from node.hosts.rules import get_own_leader_term
from node.logger.rules.context import bind_log_ids
from node.machines.rules.gpus import Gpu
from node.models import Node
from node.selectors import find_onboarded_resources, host_node
from node.workers.claims import detect_ended_workers
from node.workers.rules import is_on_worker_node
from workers.executors.base import (
    Cause,
    Execution,
    ExecutionState,
    Executor,
    ExecutorError,
    Networking,
    Runtime,
)
from workers.executors.registry import get_executors
from workers.logs.storage import store_attempt_log
from workers.results.held_executions import release_held_executions
from workers.runner.gpu_faults import list_attempts_on
from workers.runner.kept_containers import reconcile_kept_containers
from workers.runner.names import try_sync_names
from workers.runner.sync import NodeRunner

logger = logging.getLogger(__name__)


@contextmanager
def log_and_suppress(action: str, subject: str) -> Iterator[None]:
    """Log and suppress an error about one subject, so that the remaining subjects are still processed."""
    try:
        yield
    except Exception:  # the next sweep tries again
        logger.exception("%s %s", action, subject)


def resume_pending_work(node: Node, runner: NodeRunner) -> None:
    """Advance every deployment that can proceed, and retry the runner's postponed actions.

    The engine comes first, which prevents the start of an instance that has passed its deadline or must stop.
    """
    with log_and_suppress("freeing the claims of ended workers on", node.name):
        if detect_ended_workers():
            release_abandoned_part_claims()
    orchestrator = _find_orchestrator(node)
    if orchestrator:
        with log_and_suppress("stopping overdue deployments on", node.name):
            stop_overdue_deployments(orchestrator, timezone.now())
    with log_and_suppress("killing attempts beyond their maximum run time on", node.name):
        _kill_overdue(node)
    if not runner.is_idle:
        with log_and_suppress("hurrying the stops on", node.name):
            _kill_force_stopped(node)
    if orchestrator:
        _advance_site_deployments(orchestrator, runner)
    if orchestrator != node:
        with log_and_suppress("completing the drain of", node.name):
            complete_drain_if_empty(node)
    with log_and_suppress("giving back to its owners", node.name):
        runner.advance(sync_eviction_notices(node, timezone.now()))
    runner.retry()
    if runner.has_work():
        runner.wake()


def _find_orchestrator(node: Node) -> Node | None:
    """Return the node whose deployments this process advances, or None on a worker node."""
    if is_on_worker_node():
        return None
    if get_own_leader_term():
        # The site's deployments belong to its first node, whichever host is the leader.
        return host_node()
    return node


def _advance_site_deployments(orchestrator: Node, runner: NodeRunner) -> None:
    """Advance the site's deployments and its queue."""
    waiting = list_advanceable_deployments(orchestrator, timezone.now())
    runner.advance(waiting)
    with log_and_suppress("using the free resources of", orchestrator.name):
        if waiting:  # the steps above may have taken long
            orchestrator.refresh_from_db(
                fields=[
                    "draining_at",
                    "drained_at",
                    "drain_reason",
                    "drain_moves_services",
                    "drain_deadline",
                    "preferences",
                ]
            )
        handle_freed_resources(orchestrator)


def _kill_overdue(node: Node) -> None:
    """Kill the attempts that have exceeded their maximum run time."""
    _kill_attempts(node, list_overdue_attempts(node, timezone.now()), Cause.MAX_RUNTIME)


def _kill_force_stopped(node: Node) -> None:
    """Kill the attempts whose grace period was revoked while they were stopping."""
    rows = list_instances_to_kill().filter(node=node).values_list("executor", "execution_id")
    _kill_attempts(
        node,
        [(executor, execution_id, "killed on request") for executor, execution_id in rows],
        Cause.STOPPED,
    )


def evict_idle_gpu_attempts(node: Node) -> None:
    """Send notices about idle GPUs, and kill the attempts that the owner's idle policy evicts."""
    _kill_attempts(
        node, check_idle_gpus(node, timezone.now(), remote=not is_on_worker_node()), Cause.IDLE_GPUS
    )


def kill_attempts_on_lost_gpus(node: Node, lost: Iterable[Gpu]) -> None:
    """Kill the attempts whose card is gone. Many programs wait for it for ever."""
    _kill_attempts(node, list_attempts_on(node, lost), Cause.GPU_FAILED)


def _kill_attempts(node: Node, attempts: Iterable[tuple[str, str, str]], cause: Cause) -> None:
    """Kill each (executor name, execution id, reason). The runner then collects the exit as usual."""
    node_executors = get_executors(node.identity.did)
    for name, execution_id, reason in attempts:
        if name in node_executors:
            with log_and_suppress("ending", execution_id):
                node_executors[name].kill(execution_id, cause, reason)


def reconcile_executions(node: Node, runner: NodeRunner) -> None:
    """Compare the node's rows with its executions, its ledger and its ports, both ways."""
    with log_and_suppress("repairing the ledger of", node.name):
        for repair in repair_ledger(node, timezone.now()):
            logger.warning("%s", repair)
    with log_and_suppress("giving up old results on", node.name):
        release_held_executions(node)
    for name, executor in get_executors(node.identity.did).items():
        try:
            listed_at = timezone.now()
            executions = executor.list_executions(node.identity.did)
            _record_exits(node, runner, name, executions)
            _remove_orphans(executor, node, executions, listed_at)
            _remove_leftover_networks(executor, node)
        except ExecutorError as error:
            logger.warning("listing the executions of %s: %s", name, error.detail)
    for deployment_id in list_deployments_with_layout(node.pk):
        with log_and_suppress("arranging the names of", deployment_id):
            try_sync_names(deployment_id)
    if find_onboarded_resources(node) is None:
        keep_spare_networks(node, wanted=False)


def keep_spare_networks(node: Node, *, wanted: bool) -> None:
    """Have each executor create a spare network for the next deployment, or remove it if not `wanted`."""
    for name, executor in get_executors(node.identity.did).items():
        try:
            executor.keep_spare_network(wanted=wanted)
        except ExecutorError as error:
            logger.info("preparing %s for the next deployment: %s", name, error.detail)


def remove_orphaned_executions(node: Node) -> None:
    """Remove executions without an active allocation, for example after a deletion or a move to another node."""
    for name, executor in get_executors(node.identity.did).items():
        try:
            listed_at = timezone.now()
            executions = executor.list_executions(node.identity.did)
            _remove_orphans(executor, node, executions, listed_at)
        except ExecutorError as error:
            logger.warning("listing the executions of %s: %s", name, error.detail)


def _record_exits(node: Node, runner: NodeRunner, name: str, executions: Iterable[Execution]) -> None:
    alive = {execution.execution_id for execution in executions if execution.state != ExecutionState.EXITED}
    running = Allocation.objects.filter(node=node, executor=name, status=Allocation.Status.RUNNING)
    if ended := set(running.values_list("execution_id", flat=True)) - alive:
        runner.record_exits(ended)
        runner.wake()


def _remove_orphans(
    executor: Executor, node: Node, executions: Iterable[Execution], listed_at: datetime
) -> None:
    """Remove executions without an active allocation, and record the sizes of those that are kept."""
    # The executions were listed before this query, so one that starts in between is not mistaken for an orphan.
    unfinished = Allocation.objects.filter(node=node).exclude(status__in=states.ALLOCATION_TERMINAL)
    active_ids = set(unfinished.values_list("execution_id", flat=True))
    orphans = [execution for execution in executions if execution.execution_id not in active_ids]
    kept = set(list_kept_containers().filter(node=node).values_list("pk", flat=True)) if orphans else set()
    for execution in orphans:
        with log_and_suppress("removing", execution.execution_id):
            _discard_execution(executor, execution, kept=execution.allocation_id in kept)
    kept_executions = {
        execution.allocation_id: execution.execution_id
        for execution in orphans
        if execution.allocation_id in kept
    }
    with log_and_suppress("counting the kept containers of", node.name):
        reconcile_kept_containers(node, executor, kept_executions, listed_at)


def _discard_execution(executor: Runtime, execution: Execution, *, kept: bool) -> None:
    """Kill an orphaned execution, store its log, and remove it unless it is kept.

    The log is still missing if the site abandoned the attempt while this node was offline.
    """
    was_running = execution.state is ExecutionState.RUNNING
    if was_running:
        executor.kill(execution.execution_id, Cause.STOPPED, "its attempt was given up")
    rows = Allocation.objects.filter(pk=execution.allocation_id, execution_id=execution.execution_id)
    rows = rows.filter(deployment__delete_wanted=False)
    if kept and not was_running:
        # Every reconciliation sees a kept container again. Its log is stored unless its exit was never confirmed.
        rows = rows.filter(reason=Cause.UNCONFIRMED)
    if allocation := select_allocation_relations(rows).first():
        store_attempt_log(allocation)
    if not kept:
        logger.info("removing %s: no row wants it", execution.execution_id)
        executor.remove(execution.execution_id)


def _remove_leftover_networks(executor: Networking, node: Node) -> None:
    """Remove the networks that ended deployments left behind because their clean-up failed or never ran."""
    for deployment_id in executor.list_deployments(node.identity.did):
        if not Deployment.objects.filter(pk=deployment_id, status__in=states.UNFINISHED).exists():
            try:
                executor.remove_deployment(deployment_id, map_kept_containers([deployment_id])[deployment_id])
            except ExecutorError as error:
                if error.cause is Cause.ENGINE_UNREACHABLE:
                    raise
                # Continue with the others: an engine supports only about thirty networks.
                logger.warning("removing the network of deployment %s: %s", deployment_id, error.detail)


def clean_up_deployments(node_did: str, deployment_ids: Collection[str]) -> None:
    """Remove the shared resources of ended deployments from this node. Reconciliation retries after a failure."""
    instances = Allocation.objects.filter(deployment__in=deployment_ids).order_by()
    used = set(instances.values_list("deployment", "executor"))
    restarted = Deployment.objects.filter(pk__in=deployment_ids, status__in=states.UNFINISHED).order_by()
    kept = map_kept_containers(deployment_ids)
    for deployment_id in set(deployment_ids).difference(restarted.values_list("pk", flat=True)):
        node_executors = get_executors(node_did)
        used_executors = [name for name in node_executors if (deployment_id, name) in used]
        # A deleted deployment has no allocation rows left, so try every executor.
        for name in used_executors or node_executors:
            with (
                bind_log_ids(deployment=deployment_id),
                trace_deployment("clean_up", deployment_id),
                suppress(ExecutorError),
            ):
                node_executors[name].remove_deployment(deployment_id, kept[deployment_id])
