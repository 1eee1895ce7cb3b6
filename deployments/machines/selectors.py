"""Finds the work that waits for a machine which is offline."""

from collections.abc import Iterator
from dataclasses import dataclass
from datetime import datetime

from django.db.models import Exists, OuterRef, Q, QuerySet, Subquery
from django.db.models.functions import Coalesce
from django.utils import timezone

from capabilities.rules.refusal import Refusal
from deployments.models import Allocation, Deployment, Part
from deployments.models.allocation import AWAITS_RESUME
from deployments.remote.rules import Absence, explain_wait
from deployments.rules import states
from deployments.rules.failures import Cause
from deployments.versions.selectors import load_version_allocations
from node.hosts.selectors import get_leader_node
from node.models import Node
from node.pages.rules.local_time import format_local_time
from node.peers.models import Peer

MACHINE_OFFLINE = "machine_offline"


@dataclass(frozen=True, slots=True)
class OfflineWork:
    """An instance on an offline machine. With `whole_site`, the machine's site does not answer either."""

    instance: Allocation
    absence: Absence
    whole_site: bool

    def describe(self) -> str:
        """Return the words after "it is": on which machine it may run, or for which one it waits."""
        machine, now = self.instance.node.name, timezone.now()
        if self.instance.status == Allocation.Status.RUNNING:
            return f"on {machine}, {self.absence.word} since {format_local_time(self.absence.since, now)}"
        return str(explain_wait(machine, self.absence, now))


def find_offline_time(node: Node) -> datetime | None:
    """Return since when a node is lost or stopped. A leader that is stopped is about to start, or nobody would ask."""
    if node.left_at is not None and node.pk != get_leader_node().pk:
        return node.left_at
    return node.lost_at


def _find_node_absence(node: Node) -> Absence | None:
    since = find_offline_time(node)
    return Absence(since, is_announced=since == node.left_at) if since else None


def find_offline_work(instances: QuerySet[Allocation]) -> Iterator[OfflineWork]:
    """Yield those of the instances that have not ended, and whose machine or site is offline."""
    return find_offline_instances(instances.exclude(status__in=states.ALLOCATION_TERMINAL))


def has_offline_machines() -> bool:
    """Say whether `find_offline_instances` can find anything. Building its query takes ten times as long as this."""
    return (
        Part.objects.exclude(lost_at=None, left_at=None).exists()
        or Node.known.exclude(lost_at=None, left_at=None).exists()
    )


def find_offline_instances(instances: QuerySet[Allocation]) -> Iterator[OfflineWork]:
    """Yield those of the instances whose machine or site is offline, also ended ones."""
    parts = Part.objects.filter(deployment=OuterRef("deployment"), site=OuterRef("node__site"))
    silent_since = parts.exclude(lost_at=None, left_at=None).values(since=Coalesce("left_at", "heard_at"))
    rows = instances.annotate(
        silent_since=Subquery(silent_since), site_has_left=Exists(parts.exclude(left_at=None))
    )
    offline = Q(silent_since__isnull=False) | ~Q(node__lost_at=None, node__left_at=None)
    for row in rows.filter(offline).select_related("node").defer("spec"):
        if row.silent_since:
            yield OfflineWork(row, Absence(row.silent_since, row.site_has_left), whole_site=True)
        elif absence := _find_node_absence(row.node):
            yield OfflineWork(row, absence, whole_site=False)


def list_placed_jobs(instances: QuerySet[Allocation]) -> QuerySet[Allocation]:
    """Return the jobs that run or wait on a machine, and those whose successors wait for that machine."""
    running = Q(desired=states.Desired.RUN) & ~Q(status__in=states.ALLOCATION_TERMINAL)
    leaving = Q(desired=states.Desired.RETIRE) & ~Q(reason=Cause.ABANDONED)
    return instances.filter(
        running | AWAITS_RESUME | leaving,
        current=True,
        resume__isnull=False,
        deployment__site="",
        deployment__desired=states.Desired.RUN,
        deployment__status__in=states.UNFINISHED,
    )


def find_offline_sleeper(deployment: Deployment) -> OfflineWork | None:
    """Return an instance of a sleeping deployment that cannot wake, because its machine is offline."""
    sleepers = deployment.allocations.exclude(status=Allocation.Status.COMPLETED).select_related("node")
    for row in sleepers.exclude(desired=states.Desired.RETIRE).defer("spec"):
        if row.node.site:
            # A sleeping job sends no reports, so only the last message to its site can tell.
            peer = Peer.objects.filter(did=row.node.site).first()
            if peer is not None and peer.state == "unreachable":
                return OfflineWork(
                    row, Absence(peer.last_seen_at or peer.since, peer.is_offline), whole_site=True
                )
        elif (absence := _find_node_absence(row.node)) and not _may_wake_elsewhere(row):
            return OfflineWork(row, absence, whole_site=False)
    return None


def _may_wake_elsewhere(instance: Allocation) -> bool:
    wanted = load_version_allocations(instance.version_id)[instance.name]
    is_given_up = instance.node.left_at is not None and not hasattr(instance.node, "onboarding")
    return wanted.fenced or wanted.restores or is_given_up


def is_machine_offline(instance: Allocation) -> bool:
    """Return whether the machine of an instance, which may have ended, does not answer at present."""
    if find_offline_time(instance.node):
        return True
    if not (site := instance.node.site):
        return False
    if instance.status in states.ALLOCATION_TERMINAL:
        # An ended job sends no reports, so only the last message to its site can tell.
        peer = Peer.objects.filter(did=site).first()
        if peer is None or peer.state == "unreachable":
            return True
    parts = Part.objects.filter(deployment=instance.deployment_id, site=site)
    return parts.exclude(lost_at=None, left_at=None, trouble="").exists()


def require_online_machine(instance: Allocation) -> None:
    """Raise Refusal if the machine of an instance is offline, so that nobody waits for a timeout."""
    for work in find_offline_work(Allocation.objects.filter(pk=instance.pk)):
        raise build_offline_refusal(f"{instance.name} is {work.describe()}")


def build_offline_refusal(detail: str) -> Refusal:
    """Return the refusal of a request for work on an offline machine."""
    return Refusal(MACHINE_OFFLINE, detail, status=503, hint="try again when the machine is back")
