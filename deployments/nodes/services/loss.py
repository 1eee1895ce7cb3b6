"""Loss and return of a node: notes on the timelines, and the end or redeployment of its allocations.

Containers outlive their worker, and the site cannot know whether the machine still runs. So allocations on a lost node
do not count as failed. When the worker returns, it adopts them or notes how they ended.

The worker may also be alive but cut off from the database. After `job_lease_s` without contact, it ends the
allocations that would be redeployed (`workers.runtime.fencing`). The site redeploys them `share_lost_s` after it has
noticed the loss, which is always later. No clocks are compared: the worker counts from before its last report, and
the site from the moment at which that report was too old.

A worker that returns first removes everything that should no longer run. It does so before its first report, and
again if it learns that it was lost. Only then does the node accept new work.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime, timedelta
from uuid import UUID

from django.db import transaction
from django.db.models import Q, QuerySet, Subquery

from capabilities.rules.numbers import NUMBERS
from deployments.allocation.services.lifecycle import Ending, allocation_ended, with_all
from deployments.ensemble.model import Ensemble, NodeSpec
from deployments.models import Allocation, Deployment, Job
from deployments.remote.services.ended_jobs import job_end
from deployments.rules import states
from deployments.rules.outcomes import UNCONFIRMED
from deployments.selectors import in_phase
from deployments.services.timeline import announce, record
from deployments.services.unconfirmed_ends import confirm_ends_on
from node.models import Node
from node.workers.services import beat, newly_lost


def note_lost_nodes(now: datetime) -> list[Node]:
    """Return the nodes that are newly lost, after noting that on the timelines of their deployments."""
    found = newly_lost(now)
    for node in found:
        note_node_lost(node)
    return found


def node_beat(node: Node, now: datetime, *, starting: bool = False) -> bool:
    """Note a report of the node's worker; return whether the node was lost before, which timelines then show."""
    back = beat(node, now, starting=starting)
    if back:
        note_node_back(node)
    if back or starting:
        confirm_ends_on(node)
    return back


def note_node_lost(node: Node) -> None:
    """Note on the timelines of a node's deployments that it is lost; it may belong to another site."""
    _tell(node, f"{node.name} is lost, so it is unknown whether this still runs")


def note_node_back(node: Node) -> None:
    """Note on the timelines of a node's deployments that it is back."""
    _tell(node, f"{node.name} is back")


def _tell(node: Node, text: str) -> None:
    running = Allocation.objects.filter(node=node, status=Allocation.Status.RUNNING)
    for deployment in Deployment.objects.filter(pk__in=running.values("deployment")):
        names = ", ".join(
            str(row) for row in running.filter(deployment=deployment).only("ensemble_node", "name")
        )
        record(deployment, "notice", f"{names}: {text}", node=node.name)
        announce(deployment, [node.pk])


REDEPLOY = "redeploy"
ACTING = (states.RUNNING, states.UPDATING)


def is_redeployed(node: NodeSpec) -> bool:
    """Return whether an ensemble node is redeployed when its node is lost; a pinned one waits for its node."""
    return node.failure_recovery == REDEPLOY and not node.peer


def long_lost(now: datetime) -> QuerySet[Node]:
    """Return this site's nodes that have been lost for so long that their allocations can be redeployed safely."""
    return Node.objects.filter(lost_at__lt=now - timedelta(seconds=NUMBERS.share_lost_s))


def nodes_watch(now: datetime) -> list[str]:
    """End the jobs on lost nodes, and return the deployments that may have lost ensemble nodes to redeploy."""
    nodes = list(long_lost(now))
    if not nodes:
        return []
    rows = _alive(Allocation.objects.filter(node__in=nodes))
    for job in Job.objects.filter(pk__in=rows.values("deployment"), lease_s__gt=0):
        _job_give_up(job, now)
    waiting = rows.filter(in_phase(*ACTING, of="deployment__"), deployment__site="")
    return list(waiting.values_list("deployment_id", flat=True).distinct())


def lost_nodes(deployment: Deployment, now: datetime) -> set[str]:
    """Return the deployment's ensemble nodes that are on lost nodes of this site; see `long_lost`."""
    rows = _alive(deployment.allocations.filter(node__in=long_lost(now)))
    return set(rows.values_list("ensemble_node", flat=True))


def still_lost(deployment: Deployment, names: Sequence[str], now: datetime) -> list[str]:
    """Return `names` without the ensemble nodes whose node has just come back.

    The others' nodes are locked until the transaction ends. If one came back before that, its worker would continue
    allocations that are being redeployed.
    """
    rows = deployment.allocations.filter(ensemble_node__in=names, node__site="")
    where = dict(rows.values_list("ensemble_node", "node_id"))
    locked = _lock(long_lost(now).filter(pk__in=where.values()))
    return [name for name in names if name not in where or where[name] in locked]


def end_without(deployment: Deployment) -> None:
    """Mark allocations on lost or offline nodes as ended; the nodes remove them when they are back."""
    rows = _alive(deployment.allocations.filter(node__in=_away()))
    if not rows.exists():
        return
    locked = _lock(_away().filter(pk__in=rows.values("node")))
    for row in with_all(rows.filter(node__in=locked)):
        word = "lost" if row.node.left_at is None else "offline"
        _end(row, f"{row.node.name} is {word}: what may still run there is removed when it is back")
        Allocation.objects.filter(pk=row.pk, started_at__isnull=False).update(reason=UNCONFIRMED)


def _away() -> QuerySet[Node]:
    """Return this site's nodes that cannot stop allocations now; a host node that starts will do it itself."""
    host = Node.objects.order_by("created_at", "pk").values("pk")[:1]
    stopped = Q(left_at__isnull=False) & ~Q(pk=Subquery(host))
    return Node.objects.filter(Q(lost_at__isnull=False) | stopped)


def _job_give_up(job: Job, now: datetime) -> None:
    """End a job with allocations on a lost node, so that its orchestrator redeploys it.

    A job can only end as a whole, so do this only if all its ensemble nodes would be redeployed.
    """
    with transaction.atomic():
        deployment = Deployment.objects.select_for_update(no_key=True).get(pk=job.pk)
        ensemble = Ensemble.from_document(deployment.ensemble)
        if deployment.stop_wanted or any(
            node.failure_recovery != REDEPLOY for node in ensemble.nodes.values()
        ):
            return
        rows = _alive(deployment.allocations.all())
        locked = _lock(long_lost(now).filter(pk__in=rows.values("node")))
        if locked:
            why = f"its node {', '.join(sorted(locked.values()))} is lost"
            job_end(deployment, why, failed=True)
            for row in with_all(rows.filter(node__in=locked)):
                _end(row, why)


def _end(row: Allocation, why: str) -> None:
    Allocation.objects.filter(pk=row.pk).update(stop_wanted=True)
    row.stop_wanted = True
    if allocation_ended(row, Ending("gone", why)):
        record(row.deployment, "recovery", f"{row}: {why}", node=row.node.name)


def _lock(nodes: QuerySet[Node]) -> Mapping[UUID, str]:
    """Lock these nodes until the transaction ends; return their names."""
    locked = nodes.select_for_update(no_key=True).order_by("pk")
    return {node.pk: node.name for node in locked.only("pk", "name")}


def _alive(rows: QuerySet[Allocation]) -> QuerySet[Allocation]:
    return rows.exclude(status__in=states.ALLOCATION_TERMINAL)


def not_redeployed(node: Node, known: dict[tuple[str, str], bool]) -> set[str]:
    """Return the allocations of a node that would not be redeployed if it were lost.

    `known` caches for each ensemble node whether it would be; that never changes. Missing entries are added.
    """
    rows = list(
        _alive(Allocation.objects.filter(node=node)).values_list("pk", "deployment_id", "ensemble_node")
    )
    _remember(known, {key for _, key, name in rows if (key, name) not in known})
    return {pk for pk, key, name in rows if not known.get((key, name), True)}


def _remember(known: dict[tuple[str, str], bool], deployments: Iterable[str]) -> None:
    for key, document in Deployment.objects.filter(pk__in=deployments).values_list("pk", "ensemble"):
        for name, node in Ensemble.from_document(document).nodes.items():
            known[key, name] = is_redeployed(node)
