"""Compares the rows with what runs on this node, and repairs both.

* An allocation whose row says running is finished when its execution has ended.
* An execution with this node's label is removed when its row has ended or does not exist, unless it is kept.
* The names and load balancers of deployments lead where their rows say.
* Starts, stops and steps of deployments whose wake-up was lost are done now.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Iterable, Iterator
from contextlib import contextmanager, suppress
from datetime import datetime

from django.utils import timezone

from deployments.engine.freed_resources import complete_drain_if_empty, handle_freed_resources
from deployments.engine.sweeps import list_advanceable_deployments
from deployments.lifecycle.allocation.services.assignments import list_instances_to_kill
from deployments.lifecycle.allocation.services.idle import check_idle_gpus
from deployments.lifecycle.allocation.services.kept_containers import (
    list_kept_containers,
    map_kept_containers,
)
from deployments.lifecycle.allocation.services.lifecycle import select_allocation_relations
from deployments.lifecycle.allocation.services.names import list_deployments_with_layout
from deployments.lifecycle.nodes.services.notice import sync_eviction_notices
from deployments.lifecycle.nodes.services.reconciliation import repair_ledger
from deployments.models import Allocation, Deployment
from deployments.monitoring.tracing import trace_deployment
from deployments.remote.services.part_responses import release_abandoned_part_claims
from deployments.rules import states
from deployments.services.stop import list_overdue_attempts, stop_overdue_deployments
from node.hosts.rules.lease import get_own_leader_term
from node.logger.rules.context import bind_log_ids
from node.machine.rules.gpus import Gpu
from node.models import Node
from node.selectors import find_onboarded_resources, host_node
from node.workers.claims import detect_ended_workers
from node.workers.rules import is_on_worker_node
from workers.executors.base import Cause, Execution, Executor, ExecutorError, Networking, Runtime, State
from workers.executors.registry import executors
from workers.runner.gpu_faults import list_attempts_on
from workers.runner.kept import kept_compare
from workers.runner.names import arranged
from workers.runner.sync import Runner
from workers.storage.files.held import held_expire
from workers.streams.log.storage import keep_logs

logger = logging.getLogger(__name__)


@contextmanager
def guarded(what: str, subject: str) -> Iterator[None]:
    """Log an error about one subject and suppress it, so that the other subjects still get their turn."""
    try:
        yield
    except Exception:  # the next sweep tries again
        logger.exception("%s %s", what, subject)


def take_up(node: Node, runner: Runner) -> None:
    """Advance every deployment that can proceed, and let the runner try again what waits.

    The engine comes first, which prevents the start of an instance that has passed its deadline or must stop.
    """
    with guarded("freeing the claims of ended workers on", node.name):
        if detect_ended_workers():
            release_abandoned_part_claims()
    # The site's deployments belong to its first node, whichever host leads.
    orchestrator = None if is_on_worker_node() else host_node() if get_own_leader_term() else node
    if orchestrator:
        with guarded("stopping overdue deployments on", node.name):
            stop_overdue_deployments(orchestrator, timezone.now())
    with guarded("killing attempts beyond their maximum run time on", node.name):
        _end_overdue(node)
    if not runner.is_idle:
        with guarded("hurrying the stops on", node.name):
            _end_hurried(node)
    if orchestrator:
        _deployments_take_up(orchestrator, runner)
    if orchestrator != node:
        with guarded("completing the drain of", node.name):
            complete_drain_if_empty(node)
    with guarded("giving back to its owners", node.name):
        runner.advance(sync_eviction_notices(node, timezone.now()))
    runner.retry()
    if runner.has_work():
        runner.wake()


def _deployments_take_up(orchestrator: Node, runner: Runner) -> None:
    """Advance the site's deployments and its queue."""
    waiting = list_advanceable_deployments(orchestrator, timezone.now())
    runner.advance(waiting)
    with guarded("using the free resources of", orchestrator.name):
        if waiting:  # the steps above may have taken long
            orchestrator.refresh_from_db(
                fields=["draining_at", "drained_at", "drain_reason", "vacating", "vacate_by", "preferences"]
            )
        handle_freed_resources(orchestrator)


def _end_overdue(node: Node) -> None:
    """Kill the attempts that have exceeded their maximum run time."""
    _end(node, list_overdue_attempts(node, timezone.now()), Cause.MAX_RUNTIME)


def _end_hurried(node: Node) -> None:
    """Kill the attempts whose time for a stop was taken away while that stop was under way."""
    rows = list_instances_to_kill().filter(node=node).values_list("executor", "execution_id")
    _end(
        node,
        [(executor, execution_id, "killed on request") for executor, execution_id in rows],
        Cause.STOPPED,
    )


def end_idle(node: Node) -> None:
    """Write notices about idle GPUs, and kill the attempts that the node's owner no longer wants because of them."""
    _end(node, check_idle_gpus(node, timezone.now(), remote=not is_on_worker_node()), Cause.IDLE_GPUS)


def end_on_lost_gpus(node: Node, lost: Iterable[Gpu]) -> None:
    """Kill the attempts whose card is gone. Many programs wait for it for ever."""
    _end(node, list_attempts_on(node, lost), Cause.GPU_FAILED)


def _end(node: Node, found: Iterable[tuple[str, str, str]], cause: Cause) -> None:
    """Kill attempts: executor, execution id and reason. The runner collects them like any other."""
    having = executors(node.identity.did)
    for name, execution_id, why in found:
        if name in having:
            with guarded("ending", execution_id):
                having[name].kill(execution_id, cause, why)


def compare(node: Node, runner: Runner) -> None:
    """Compare the node's rows with its executions, its ledger and its ports, both ways."""
    with guarded("repairing the ledger of", node.name):
        for text in repair_ledger(node, timezone.now()):
            logger.warning("%s", text)
    with guarded("giving up old results on", node.name):
        held_expire(node, timezone.now())
    for name, executor in executors(node.identity.did).items():
        try:
            listed_at, listed = timezone.now(), executor.executions(node.identity.did)
            _note_ends(node, runner, name, listed)
            _remove_orphans(executor, node, listed, listed_at)
            _remove_shared(executor, node)
        except ExecutorError as error:
            logger.warning("listing the executions of %s: %s", name, error.detail)
    for deployment_id in list_deployments_with_layout(node.pk):
        with guarded("arranging the names of", deployment_id):
            arranged(deployment_id)
    if find_onboarded_resources(node) is None:
        stand_by(node, wanted=False)


def stand_by(node: Node, *, wanted: bool) -> None:
    """Let the executors have ready what the next deployment needs, or remove it if it is not `wanted`."""
    for name, executor in executors(node.identity.did).items():
        try:
            executor.stand_by(wanted=wanted)
        except ExecutorError as error:
            logger.info("preparing %s for the next deployment: %s", name, error.detail)


def unwanted_remove(node: Node) -> None:
    """Remove the executions that no row wants: their deployment is deleted, or another node has taken their work."""
    for name, executor in executors(node.identity.did).items():
        try:
            listed_at, listed = timezone.now(), executor.executions(node.identity.did)
            _remove_orphans(executor, node, listed, listed_at)
        except ExecutorError as error:
            logger.warning("listing the executions of %s: %s", name, error.detail)


def _note_ends(node: Node, runner: Runner, name: str, listed: Iterable[Execution]) -> None:
    alive = {execution.execution_id for execution in listed if execution.state != State.EXITED}
    running = Allocation.objects.filter(node=node, executor=name, status=Allocation.Status.RUNNING)
    if ended := set(running.values_list("execution_id", flat=True)) - alive:
        runner.note_ends(ended)
        runner.wake()


def _remove_orphans(executor: Executor, node: Node, listed: Iterable[Execution], listed_at: datetime) -> None:
    """Remove the executions that no row wants, and count those that are kept."""
    unfinished = Allocation.objects.filter(node=node).exclude(status__in=states.ALLOCATION_TERMINAL)
    wanted = set(unfinished.values_list("execution_id", flat=True))
    ended = [execution for execution in listed if execution.execution_id not in wanted]
    kept = set(list_kept_containers().filter(node=node).values_list("pk", flat=True)) if ended else set()
    for execution in ended:
        with guarded("removing", execution.execution_id):
            _give_up(executor, execution, kept=execution.allocation_id in kept)
    there = {one.allocation_id: one.execution_id for one in ended if one.allocation_id in kept}
    with guarded("counting the kept containers of", node.name):
        kept_compare(node, executor, there, listed_at)


def _give_up(executor: Runtime, execution: Execution, *, kept: bool) -> None:
    """End an execution that no row wants, store its log, and remove it unless it is kept.

    The site may have written it off while this node was away. Then nobody has stored its log yet.
    """
    runs = execution.state is State.RUNNING
    if runs:
        executor.kill(execution.execution_id, Cause.STOPPED, "its attempt was given up")
    row = Allocation.objects.filter(pk=execution.allocation_id, execution_id=execution.execution_id)
    row = row.filter(deployment__delete_wanted=False)
    if allocation := select_allocation_relations(
        row if runs or not kept else row.filter(reason=Cause.UNCONFIRMED)
    ).first():
        keep_logs(allocation)
    if not kept:
        logger.info("removing %s: no row wants it", execution.execution_id)
        executor.remove(execution.execution_id)


def _remove_shared(executor: Networking, node: Node) -> None:
    """Remove the networks that ended deployments left behind because their clean-up failed or never ran."""
    for deployment_id in executor.deployments(node.identity.did):
        if not Deployment.objects.filter(pk=deployment_id, status__in=states.UNFINISHED).exists():
            try:
                executor.remove_deployment(deployment_id, map_kept_containers([deployment_id])[deployment_id])
            except ExecutorError as error:
                if error.cause is Cause.ENGINE_UNREACHABLE:
                    raise
                # Go on with the others: an engine has room for only about thirty networks.
                logger.warning("removing the network of deployment %s: %s", deployment_id, error.detail)


def clean_up(node_did: str, deployment_ids: Collection[str]) -> None:
    """Remove what the allocations of ended deployments shared on this node. The comparison mends what fails."""
    instances = Allocation.objects.filter(deployment__in=deployment_ids).order_by()
    used = set(instances.values_list("deployment", "executor"))
    again = Deployment.objects.filter(pk__in=deployment_ids, status__in=states.UNFINISHED).order_by()
    kept = map_kept_containers(deployment_ids)
    for key in set(deployment_ids).difference(again.values_list("pk", flat=True)):
        having = executors(node_did)
        # A deployment that is deleted already has no rows that tell.
        for name in [name for name in having if (key, name) in used] or having:
            with bind_log_ids(deployment=key), trace_deployment("clean_up", key), suppress(ExecutorError):
                having[name].remove_deployment(key, kept[key])
