"""Work that waits for a place, or will run later. It has no rows yet, but what it names is in use already."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace

from django.db.models import Q

from capabilities.rules.snapshot import read_once
from deployments.lifecycle.version.selectors import ensemble_in, ensemble_now, readable
from deployments.models import (
    ASLEEP,
    OF_ARRAY,
    PAUSED,
    PAUSED_INSTANCE,
    Allocation,
    Array,
    Deployment,
    Schedule,
)
from deployments.rules import states
from deployments.rules.versions import only
from deployments.spec.ensemble.document import ensemble_of
from deployments.spec.ensemble.manifest import allocation_id
from deployments.spec.ensemble.model import AllocationSpec, Ensemble
from deployments.spec.ensemble.secrets import with_variables
from node.models import Node


@dataclass(frozen=True, slots=True)
class Unplaced:
    """An allocation without a node. `key` is the id that it will have."""

    key: str
    deployment_id: str
    deployment_name: str
    owner_id: int
    peer: str
    spec: AllocationSpec

    def may_come_to(self, node: Node) -> bool:
        """Say whether its ensemble allows this node."""
        return self.peer in ("", node.peer_id)


def unplaced(owners: Iterable[int] | None = None) -> Iterator[Unplaced]:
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
        ensemble = ensemble_now(row)
        for node in ensemble.nodes.values():
            for name in node.allocations:
                if (row.pk, name) not in placed:
                    key = allocation_id(row.pk, node.name, name)
                    yield Unplaced(key, row.pk, row.name, row.owner_id, node.peer, ensemble.allocations[name])


@dataclass(frozen=True, slots=True)
class Planned:
    """An ensemble that will run without anybody asking again, and the row that will run it."""

    by: Deployment | Schedule | Array
    ensemble: Ensemble

    def __str__(self) -> str:
        kind = "" if isinstance(self.by, Deployment) else f"the {type(self.by).__name__.lower()} "
        return kind + self.by.name


def planned(owners: Iterable[int] | None = None) -> Iterator[Planned]:
    """Yield what will run later: schedules, also paused ones, arrays, what rests or sleeps, both sides of updates."""
    whose = Q() if owners is None else Q(owner__in=list(owners))
    for schedule in (
        Schedule.objects.filter(whose).select_related("owner").defer("source").order_by("created_at")
    ):
        if ensemble := ensemble_of(schedule.ensemble) if schedule.ensemble else _followed(schedule):
            yield Planned(schedule, _for_command(schedule, ensemble) if schedule.one_off else ensemble)
    for array in (
        Array.objects.filter(whose, state=states.ArrayState.RUNNING)
        .select_related("owner")
        .order_by("created_at")
    ):
        yield Planned(array, ensemble_of(array.ensemble))
    for row in (
        Deployment.objects.filter(whose, update__isnull=False).select_related("update").order_by("created_at")
    ):
        assert row.update is not None
        yield from (Planned(row, ensemble_in(key)) for key in {row.version_id, row.update.previous_id})
    for row in Deployment.objects.filter(whose, ASLEEP).order_by("asleep_at"):
        yield Planned(row, ensemble_in(row.version_id))


@read_once
def list_pending_work() -> list[Planned]:
    """Return all work that has a start ahead, each once: scheduled, paused, evicted, or waiting for a place or a job.

    An array stands for its tasks, and a service for its hours.
    """
    series = [
        work
        for work in planned()
        if (isinstance(work.by, Schedule) and work.by.service_id is None)
        or (isinstance(work.by, Array) and not work.by.stopping)
    ]
    waiting = {allocation.deployment_id for allocation in unplaced()}
    deployments = Deployment.objects.filter(PAUSED | Q(pk__in=waiting), delete_wanted=False)
    deployments = (
        deployments.exclude(series__startswith=OF_ARRAY).select_related("owner").order_by("created_at")
    )
    return series + [Planned(row, ensemble) for row in deployments if (ensemble := readable(row.version_id))]


def _for_command(schedule: Schedule, ensemble: Ensemble) -> Ensemble:
    """Return the service as which a schedule runs its command, with the further variables of that command."""
    service, more = schedule.one_off["Service"], schedule.one_off.get("Environment") or ()
    own = only(
        ensemble, [name for name, spec in ensemble.allocations.items() if service in (name, spec.service)]
    )
    specs = {
        name: replace(spec, workload=with_variables(spec.workload, more))
        for name, spec in own.allocations.items()
    }
    return replace(own, allocations=specs)


def _followed(schedule: Schedule) -> Ensemble | None:
    """Return the version of the deployment that a schedule will start again, or whose service it runs as a one-off."""
    rows = Deployment.objects.filter(owner=schedule.owner_id, delete_wanted=False).order_by("created_at")
    if schedule.service_id is None:
        rows = rows.filter(name=schedule.one_off.get("ID"))
    else:
        rows = rows.filter(pk=schedule.service_id) if schedule.resting else rows.none()
    version = rows.values_list("version", flat=True).last()
    return readable(version) if version else None
