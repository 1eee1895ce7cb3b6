"""Compares the rows with what runs on this node, and repairs both.

* An allocation whose row says running is finished when its execution has ended.
* An execution with this node's label is removed when its row has ended or does not exist, unless it is kept.
* The names and fronts of deployments lead where their rows say.
* Starts, stops and steps of deployments whose wake-up was lost are done now.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from datetime import datetime

from django.utils import timezone

from deployments.allocation.services.idle import idle_gpus
from deployments.allocation.services.kept import containers_kept, kept_of
from deployments.allocation.services.lifecycle import drop_leases, unfinished_on, with_all
from deployments.allocation.services.names import deployments_changing
from deployments.allocation.services.uptime import deployments_settling
from deployments.engine.due import under_way
from deployments.engine.freed_resources import resources_freed
from deployments.models import Allocation, Deployment
from deployments.nodes.services.notice import notices_give
from deployments.nodes.services.reconciliation import leftovers_mend
from deployments.rules import states
from deployments.services.stop import overdue_allocations, overdue_stop
from node.models import Node
from node.selectors import onboarded
from node.workers.claims import a_worker_has_ended
from node.workers.rules import on_worker_node
from workers.runner.kept import kept_compare
from workers.runner.names import arranged
from workers.runner.readiness import settle
from workers.runner.services import REMOVING, advance, allocation_start, allocation_stop, collect
from workers.executors.base import Cause, Execution, Executor, ExecutorError, State
from workers.executors.registry import executors
from workers.files.held import held_expire
from workers.log.storage import keep_logs

logger = logging.getLogger(__name__)


@contextmanager
def guarded(what: str, subject: str) -> Iterator[None]:
    """Log an error about one subject and suppress it, so that the other subjects still get their turn."""
    try:
        yield
    except Exception:  # the next sweep tries again
        logger.exception("%s %s", what, subject)


def take_up(
    node: Node,
    *,
    start: Callable[[str], None] = allocation_start,
    stop: Callable[[str], None] = allocation_stop,
) -> None:
    """Advance every deployment that can proceed, then start and stop the allocations that wait for this node.

    This order prevents the start of an allocation that has passed its deadline or must stop.
    """
    with guarded("freeing the claims of ended workers on", node.name):
        if a_worker_has_ended():
            drop_leases(node.pk)
    with guarded("stopping overdue deployments on", node.name):
        overdue_stop(node, timezone.now())
    with guarded("killing attempts beyond their maximum run time on", node.name):
        _end_overdue(node)
    waiting = under_way(node, timezone.now())
    for deployment_id in waiting:
        if deployment_id in list(REMOVING.values()):
            continue  # the removal advances it afterwards: an ended deployment leaves nothing on the machine
        with guarded("advancing", deployment_id):
            advance(deployment_id)
    for deployment_id in deployments_settling(timezone.now(), node.pk):
        with guarded("checking whether it is up:", deployment_id):
            settle(deployment_id)
    with guarded("using the free resources of", node.name):
        if waiting:  # the steps above may have taken long
            node.refresh_from_db(
                fields=["draining_at", "drained_at", "drain_reason", "vacating", "vacate_by", "preferences"]
            )
        resources_freed(node)
    with guarded("giving back to its owners", node.name):
        for deployment_id in notices_give(node, timezone.now()):
            advance(deployment_id)
    for allocation_id, stopping in unfinished_on(node.pk):
        with guarded("starting or stopping", allocation_id):
            (stop if stopping else start)(allocation_id)


def _end_overdue(node: Node) -> None:
    """Kill the attempts that have exceeded their maximum run time."""
    _end(node, overdue_allocations(node, timezone.now()), Cause.MAX_RUNTIME)


def end_idle(node: Node) -> None:
    """Write notices about idle GPUs, and kill the attempts that the node's owner no longer wants because of them."""
    _end(node, idle_gpus(node, timezone.now(), remote=not on_worker_node()), Cause.IDLE_GPUS)


def _end(node: Node, found: Iterable[tuple[str, str, str]], cause: Cause) -> None:
    """Kill attempts: executor, execution id and reason. `collect` notes their ends like any other."""
    having = executors(node.identity.did)
    for name, execution_id, why in found:
        if name in having:
            with guarded("ending", execution_id):
                having[name].kill(execution_id, cause, why)


def compare(node: Node) -> None:
    """Compare the node's rows with its executions, its ledger and its ports, both ways."""
    with guarded("repairing the ledger of", node.name):
        for text in leftovers_mend(node, timezone.now()):
            logger.warning("%s", text)
    with guarded("giving up old results on", node.name):
        held_expire(node, timezone.now())
    for name, executor in executors(node.identity.did).items():
        try:
            listed_at, listed = timezone.now(), executor.executions(node.identity.did)
            _collect_ended(node, name, listed)
            _remove_orphans(executor, node, listed, listed_at)
            _remove_shared(executor, node)
        except ExecutorError as error:
            logger.warning("listing the executions of %s: %s", name, error.detail)
    for deployment_id in deployments_changing(node.pk):
        with guarded("arranging the names of", deployment_id):
            arranged(deployment_id)
    if onboarded(node) is None:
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


def _collect_ended(node: Node, name: str, listed: Iterable[Execution]) -> None:
    alive = {execution.execution_id for execution in listed if execution.state != State.EXITED}
    running = Allocation.objects.filter(node=node, executor=name, status=Allocation.Status.RUNNING)
    for execution_id in sorted(set(running.values_list("execution_id", flat=True)) - alive):
        with guarded("collecting", execution_id):
            collect(execution_id)


def _remove_orphans(executor: Executor, node: Node, listed: Iterable[Execution], listed_at: datetime) -> None:
    """Remove the executions that no row wants, and count those that are kept."""
    unfinished = Allocation.objects.filter(node=node).exclude(status__in=states.ALLOCATION_TERMINAL)
    wanted = set(unfinished.values_list("execution_id", flat=True))
    ended = [execution for execution in listed if execution.execution_id not in wanted]
    kept = set(containers_kept().filter(node=node).values_list("pk", flat=True)) if ended else set()
    for execution in ended:
        with guarded("removing", execution.execution_id):
            _give_up(executor, execution, kept=execution.allocation_id in kept)
    there = {one.allocation_id: one.execution_id for one in ended if one.allocation_id in kept}
    with guarded("counting the kept containers of", node.name):
        kept_compare(node, executor, there, listed_at)


def _give_up(executor: Executor, execution: Execution, *, kept: bool) -> None:
    """End an execution that no row wants, store its log, and remove it unless it is kept.

    The site may have written it off while this node was away. Then nobody has stored its log yet.
    """
    runs = execution.state is State.RUNNING
    if runs:
        executor.kill(execution.execution_id, Cause.STOPPED, "its attempt was given up")
    row = Allocation.objects.filter(pk=execution.allocation_id, execution_id=execution.execution_id)
    row = row.filter(deployment__delete_wanted=False)
    if allocation := with_all(row if runs or not kept else row.filter(reason=Cause.UNCONFIRMED)).first():
        keep_logs(allocation)
    if not kept:
        logger.info("removing %s: no row wants it", execution.execution_id)
        executor.remove(execution.execution_id)


def _remove_shared(executor: Executor, node: Node) -> None:
    """Remove the networks that ended deployments left behind because their clean-up failed or never ran."""
    for deployment_id in executor.deployments(node.identity.did):
        if not Deployment.objects.filter(pk=deployment_id, status__in=states.UNFINISHED).exists():
            try:
                executor.remove_deployment(deployment_id, kept_of(deployment_id))
            except ExecutorError as error:
                if error.cause is Cause.ENGINE_UNREACHABLE:
                    raise
                # Go on with the others: an engine has room for only about thirty networks.
                logger.warning("removing the network of deployment %s: %s", deployment_id, error.detail)
