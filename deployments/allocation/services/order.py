"""The order of restarts and stops among allocations with `wait_for`. Each waits only for those that it names.

The wanted version has the conditions, because a new version changes them without replacing an instance.
"""

from __future__ import annotations

from datetime import datetime
from typing import Final

from django.db.models import F, Q, QuerySet

from deployments.ensemble.model import COMPLETED, HEALTHY, STARTED, Ensemble
from deployments.models import RESTARTING, Allocation
from deployments.rules.states import AllocationStatus as Status
from deployments.rules.states import Desired, HealthState
from deployments.version.selectors import ensemble_in, readable

_ENDING: Final = Q(desired=Desired.STOP, status=Status.RUNNING)
# Another site does not report whether an attempt is a restart.
_COMING_ELSEWHERE: Final = (
    ~Q(node__site="")
    & Q(desired=Desired.RUN)
    & (Q(status=Status.PENDING) | Q(desired_attempt__gt=F("attempt")))
)


def unmet(condition: str, now: datetime) -> Q:
    """Return the filter for rows that hold back the restart of an allocation which waits for them.

    A worker that has claimed a running allocation is about to note its end.
    """
    unready = Q(lease_until__gt=now)
    if condition != STARTED:
        unready |= Q(health=HealthState.STARTING)
    if condition not in (STARTED, HEALTHY):
        unready |= Q(awaited_to_end=True)
    return (RESTARTING & Q(status=Status.PENDING)) | (Q(status=Status.RUNNING) & unready)


def conditions_met(rows: QuerySet[Allocation], now: datetime) -> dict[str, bool]:
    """Return, for each of the rows that waits for a restart and has `wait_for`, whether its conditions hold."""
    found = {}
    waiting = rows.filter(RESTARTING, status=Status.PENDING).order_by()
    for key, name, deployment, version in waiting.values_list(
        "pk", "name", "deployment_id", "deployment__version_id"
    ):
        spec = ensemble_in(version).allocations.get(name)
        if spec is None or not spec.wait_for:
            continue
        holding = Q()
        for condition in (STARTED, HEALTHY, COMPLETED, ""):
            names = [other for other in spec.depends_on if spec.wait_for.get(other, "") == condition]
            holding |= Q(name__in=names) & (unmet(condition, now) | _COMING_ELSEWHERE)
        found[key] = not Allocation.objects.filter(holding, deployment=deployment).exists()
    return found


def stops_later(allocation_id: str) -> bool:
    """Say whether an allocation has to run on, because one on its node that waits for it is still stopping.

    One with a lease waits for nothing: it has to be gone before its orchestrator starts it elsewhere.
    """
    row = Allocation.objects.filter(_ENDING, pk=allocation_id, leased=False).order_by()
    for name, node, deployment, version in row.values_list(
        "name", "node", "deployment_id", "deployment__version_id"
    ):
        if (ensemble := readable(version)) and (above := _waiting_for(ensemble, name)):
            return Allocation.objects.filter(
                _ENDING, deployment=deployment, node=node, name__in=above
            ).exists()
    return False


def stopping_after(allocation: Allocation) -> QuerySet[Allocation]:
    """Return the allocations whose stop may have waited for the end of this one."""
    ensemble = readable(allocation.deployment.version_id)
    spec = ensemble.allocations.get(allocation.name) if ensemble else None
    if spec is None or not spec.wait_for:
        return Allocation.objects.none()
    return Allocation.objects.filter(_ENDING, deployment=allocation.deployment_id, node=allocation.node_id)


def _waiting_for(ensemble: Ensemble, name: str) -> set[str]:
    """Return the allocations that name this one in `wait_for`, also through others."""
    found: set[str] = set()
    more = {name}
    while more:
        specs = ensemble.allocations.values()
        more = {spec.name for spec in specs if not more.isdisjoint(spec.wait_for)} - found
        found |= more
    return found
