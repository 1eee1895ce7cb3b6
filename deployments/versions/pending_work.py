"""Work that waits for a place, or will run later. It has no rows yet, but what it names is in use already."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace

from django.db.models import Exists, OuterRef, Q

from capabilities.rules.snapshot import read_once
from deployments.ensemble.document import deserialize_ensemble
from deployments.ensemble.manifest import format_allocation_id
from deployments.ensemble.model import AllocationSpec, Ensemble
from deployments.ensemble.secrets import override_variables
from deployments.models import (
    ARRAY_SERIES_PREFIX,
    ASLEEP,
    EXPECTED_TO_RUN,
    PAUSED,
    PAUSED_INSTANCE,
    Allocation,
    Array,
    Deployment,
    Schedule,
)
from deployments.rules import states
from deployments.rules.versions import extract_allocations
from deployments.versions.selectors import (
    find_readable_ensemble,
    load_scaled_ensemble,
    load_version_ensemble,
)
from node.models import Node


@dataclass(frozen=True, slots=True)
class UnplacedAllocation:
    """An allocation without a node. `key` is the id that it will have."""

    key: str
    deployment_id: str
    deployment_name: str
    owner_id: int
    peer: str
    spec: AllocationSpec

    def can_run_on(self, node: Node) -> bool:
        """Say whether its ensemble allows this node."""
        return self.peer in ("", node.peer_id)


def iter_unplaced_allocations(owners: Iterable[int] | None = None) -> Iterator[UnplacedAllocation]:
    """Yield what waits in the queue, for bids, for an answer about its price, or for a new place; the oldest first."""
    rows = Deployment.objects.filter(status__in=states.PLACING, desired=states.Desired.RUN, site="")
    if owners is not None:
        rows = rows.filter(owner__in=list(owners))
    waiting = list(rows.order_by("created_at").only("name", "owner", "version", "copies"))
    if not waiting:
        return
    instances = Allocation.objects.filter(deployment__in=rows).exclude(desired=states.Desired.RETIRE)
    placed = set(instances.exclude(PAUSED_INSTANCE).values_list("deployment_id", "name"))
    for row in waiting:
        ensemble = load_scaled_ensemble(row)
        for node in ensemble.nodes.values():
            for name in node.allocations:
                if (row.pk, name) not in placed:
                    key = format_allocation_id(row.pk, node.name, name)
                    yield UnplacedAllocation(
                        key, row.pk, row.name, row.owner_id, node.peer, ensemble.allocations[name]
                    )


@dataclass(frozen=True, slots=True)
class PlannedWork:
    """An ensemble that is to run later, and the row that will run it."""

    by: Deployment | Schedule | Array
    ensemble: Ensemble

    def __str__(self) -> str:
        kind = "" if isinstance(self.by, Deployment) else f"the {type(self.by).__name__.lower()} "
        return kind + self.by.name


def iter_planned_work(owners: Iterable[int] | None = None) -> Iterator[PlannedWork]:
    """Yield what will run later: schedules, also paused ones, arrays, what rests or sleeps, both sides of updates."""
    owner_filter = Q() if owners is None else Q(owner__in=list(owners))
    for schedule in (
        Schedule.objects.filter(owner_filter).select_related("owner").defer("source").order_by("created_at")
    ):
        if (
            ensemble := deserialize_ensemble(schedule.ensemble)
            if schedule.ensemble
            else _find_target_ensemble(schedule)
        ):
            yield PlannedWork(
                schedule, _narrow_to_command_service(schedule, ensemble) if schedule.one_off else ensemble
            )
    for array in (
        Array.objects.filter(owner_filter, state=states.ArrayState.RUNNING)
        .select_related("owner")
        .order_by("created_at")
    ):
        yield PlannedWork(array, deserialize_ensemble(array.ensemble))
    for row in (
        Deployment.objects.filter(owner_filter, update__isnull=False)
        .select_related("update")
        .order_by("created_at")
    ):
        assert row.update is not None
        yield from (
            PlannedWork(row, load_version_ensemble(key)) for key in {row.version_id, row.update.previous_id}
        )
    for row in Deployment.objects.filter(owner_filter, ASLEEP).order_by("asleep_at"):
        yield PlannedWork(row, load_version_ensemble(row.version_id))


@read_once
def list_pending_work() -> list[PlannedWork]:
    """Return all work that has a start ahead, each once: scheduled, paused, evicted, or waiting for a place or a job.

    An array stands for its tasks, and a service for its hours.
    """
    series = [
        work
        for work in iter_planned_work()
        if (isinstance(work.by, Schedule) and work.by.service_id is None)
        or (isinstance(work.by, Array) and not work.by.stopping)
    ]
    waiting = {allocation.deployment_id for allocation in iter_unplaced_allocations()}
    deployments = Deployment.objects.filter(PAUSED | Q(pk__in=waiting), delete_wanted=False)
    deployments = (
        deployments.exclude(series__startswith=ARRAY_SERIES_PREFIX)
        .select_related("owner")
        .order_by("created_at")
    )
    return series + [
        PlannedWork(row, ensemble)
        for row in deployments
        if (ensemble := find_readable_ensemble(row.version_id))
    ]


def build_stopped_filter() -> Q:
    """Match the ended services and the stopped jobs, which `start` would run again.

    Of an owner's deployments with one name, only the newest counts, because it has replaced the others.
    """
    own = Q(site="", series="", delete_wanted=False)
    newer = Deployment.objects.filter(
        own, owner=OuterRef("owner"), name=OuterRef("name"), created_at__gt=OuterRef("created_at")
    )
    return own & ~EXPECTED_TO_RUN & (Q(only_tasks=False) | Q(desired=states.Desired.STOP)) & ~Q(Exists(newer))


@read_once
def list_stopped_work() -> list[PlannedWork]:
    """Return what the stopped deployments would run at their next start."""
    rows = Deployment.objects.filter(build_stopped_filter()).select_related("owner").order_by("created_at")
    return [
        PlannedWork(row, ensemble) for row in rows if (ensemble := find_readable_ensemble(row.version_id))
    ]


def _narrow_to_command_service(schedule: Schedule, ensemble: Ensemble) -> Ensemble:
    """Return the service as which a schedule runs its command, with the further variables of that command."""
    service, variables = schedule.one_off["Service"], schedule.one_off.get("Environment") or ()
    narrowed = extract_allocations(
        ensemble, [name for name, spec in ensemble.allocations.items() if service in (name, spec.service)]
    )
    specs = {
        name: replace(spec, workload=override_variables(spec.workload, variables))
        for name, spec in narrowed.allocations.items()
    }
    return replace(narrowed, allocations=specs)


def _find_target_ensemble(schedule: Schedule) -> Ensemble | None:
    """Return the version of the deployment that a schedule will start again, or whose service it runs as a one-off."""
    rows = Deployment.objects.filter(owner=schedule.owner_id, delete_wanted=False).order_by("created_at")
    if schedule.service_id is None:
        rows = rows.filter(name=schedule.one_off.get("ID"))
    else:
        rows = rows.filter(pk=schedule.service_id) if schedule.resting else rows.none()
    version = rows.values_list("version", flat=True).last()
    return find_readable_ensemble(version) if version else None
