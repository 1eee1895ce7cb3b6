"""Takes what the tries of an array have come to into its tasks."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Sequence
from datetime import datetime, timedelta

from capabilities.config.numbers import NUMBERS
from capabilities.paging import prefix_related_fields
from deployments.lifecycle.array.rules.tries import Try, Verdict, pause_s, state_after
from deployments.models import DOCUMENTS, Allocation, Array, ArrayTask, Deployment, Part
from deployments.removal import deployments_delete
from deployments.rules import states
from deployments.rules.states import TASK_UNDER_WAY, TaskState
from deployments.services.stop import stop_ask
from node.models import DOCUMENTS as NODE_DOCUMENTS
from node.models import Node, Peer
from node.workers.selectors import find_silence_start

# Says whether the log or the results of an ended allocation are still on their way to this node.
Awaited = Callable[[Allocation], bool]
REASON_MAX = 1_000


def settle(array: Array, awaited: Awaited, now: datetime) -> tuple[list[ArrayTask], bool]:
    """Update the tasks of a locked array. Return those that are still under way, and whether any has changed."""
    rows = array.tasks.filter(state__in=TASK_UNDER_WAY).select_related("deployment")
    tasks = list(rows.defer("line", *prefix_related_fields("deployment", (*DOCUMENTS, "metadata"))))
    placed = _instances([task.deployment for task in tasks if task.deployment], now)
    changed = False
    for task in tasks:
        if task.deployment is None:
            found, instances = Try(status=states.COMPLETED), []
        else:
            instances = placed[task.deployment.pk]
            found = _try(task.deployment, instances, awaited, now)
        before = task.state
        _follow(array, task, found, instances, now)
        if task.state != before:
            task.save()
            changed = True
    return [task for task in tasks if task.state in TASK_UNDER_WAY], changed


def _instances(tries: Sequence[Deployment], now: datetime) -> defaultdict[str, list[Allocation]]:
    """Return the allocations of the tries that have ended, and of the others those that run on a lost machine."""
    found = defaultdict[str, list[Allocation]](list)
    rows = Allocation.objects.filter(current=True).select_related("node", "deployment")
    rows = rows.defer(
        *prefix_related_fields("node", NODE_DOCUMENTS), *prefix_related_fields("deployment", DOCUMENTS)
    )
    ended = [row.pk for row in tries if row.status in states.TERMINAL]
    for row in rows.filter(deployment__in=ended):
        found[row.deployment_id].append(row)
    # The engine places a launch again by itself.
    going = [row.pk for row in tries if row.launched and not row.stopping]
    live = rows.exclude(status__in=states.ALLOCATION_TERMINAL)
    # After this site was down, all parts count as lost until their sites have been asked. So it waits once more.
    parts = Part.objects.filter(deployment__in=going, lost_at__lt=_long_ago(now))
    lost = [
        live.filter(deployment=key, node__site=site) for key, site in parts.values_list("deployment", "site")
    ]
    if going and (
        nodes := list(Node.objects.filter(lost_at__lt=_long_ago(now)).values_list("pk", flat=True))
    ):
        lost.append(live.filter(deployment__in=going, node__in=nodes))
    for row in (row for there in lost for row in there):
        found[row.deployment_id].append(row)
    return found


def _long_ago(now: datetime) -> datetime:
    return now - timedelta(seconds=NUMBERS.part_lost_s)


def _try(deployment: Deployment, instances: Sequence[Allocation], awaited: Awaited, now: datetime) -> Try:
    if deployment.status not in states.TERMINAL:
        return Try(status=deployment.status, lost=instances[0].node.name if instances else "")
    coming = [row for row in instances if awaited(row)]
    return Try(
        status=deployment.status,
        outcome=deployment.outcome,
        placed=bool(instances) or deployment.running_at is not None,
        causes=frozenset(row.reason for row in instances if row.status == Allocation.Status.FAILED),
        awaited=bool(coming),
        lost=next((row.node.name for row in coming if _silent(row.node, now)), ""),
    )


def _silent(node: Node, now: datetime) -> bool:
    """Say whether a node of this site, or the site of another node, has not answered for too long."""
    if not node.site:
        return node.left_at is not None or (node.lost_at is not None and node.lost_at < _long_ago(now))
    peer = Peer.objects.filter(did=node.site).first()
    if peer is None or peer.blocked_at is not None:
        return True
    return peer.state == "unreachable" and find_silence_start(peer.last_seen_at or peer.since) < _long_ago(
        now
    )


def _follow(
    array: Array, task: ArrayTask, found: Try, instances: Sequence[Allocation], now: datetime
) -> None:
    """Change a task, and its array, as the verdict about its try demands."""
    verdict, deployment = found.verdict, task.deployment
    task.failures += verdict is Verdict.FAILED
    task.losses += verdict is Verdict.LOST
    task.state = state_after(
        verdict, failures=task.failures, losses=task.losses, retries=array.retries, stopping=array.stopping
    )
    if verdict is Verdict.RUNNING or found.placed:
        array.started_at, array.held_at = array.started_at or now, None
    if task.state in TASK_UNDER_WAY or deployment is None:
        return
    codes = [row.exit_code for row in instances if row.exit_code is not None]
    task.exit_code = max(codes, key=abs, default=None)
    task.reason = deployment.reason[:REASON_MAX]
    task.ended_at = None if task.state == TaskState.WAITING else deployment.completed_at or now
    if verdict is Verdict.FAILED:
        task.next_at = now + timedelta(seconds=pause_s(array.retry_pause_s, task.failures))
    elif verdict is Verdict.LOST and found.lost:
        task.reason, task.exit_code = f"its machine {found.lost} was lost", None
        if deployment.status not in states.TERMINAL:
            stop_ask(deployment, f"{task.reason}: this try no longer counts")
    elif verdict is Verdict.UNPLACED:
        # The next task would fare no better, so the array pauses. A try that never ran has nothing to keep.
        array.reason = array.reason if array.stopping else task.reason
        array.next_at = now + timedelta(seconds=NUMBERS.array_unplaced_pause_s)
        task.deployment, task.tries = None, task.tries - 1
        deployments_delete([deployment.pk], actor="")
