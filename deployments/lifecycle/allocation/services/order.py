"""The order of restarts and stops among allocations with `wait_for`. Each waits only for those that it names.

The wanted version has the conditions, because a new version changes them without replacing an instance.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from django.db.models import F, Q, QuerySet

from deployments.lifecycle.version.selectors import ensemble_in, readable
from deployments.models import RESTARTING, Allocation
from deployments.rules.states import AllocationStatus as Status
from deployments.rules.states import Desired, HealthState
from deployments.spec.ensemble.model import COMPLETED, HEALTHY, STARTED, Ensemble

# Another site does not report whether an attempt is a restart.
_COMING_ELSEWHERE: Final = (
    ~Q(node__site="")
    & Q(desired=Desired.RUN)
    & (Q(status=Status.PENDING) | Q(desired_attempt__gt=F("attempt")))
)


def unmet(condition: str) -> Q:
    """Return the filter for rows that hold back the restart of an allocation which waits for them."""
    unmet = RESTARTING & Q(status=Status.PENDING)
    if condition != STARTED:
        unmet |= Q(status=Status.RUNNING, health=HealthState.STARTING)
    if condition not in (STARTED, HEALTHY):
        unmet |= Q(status=Status.RUNNING, awaited_to_end=True)
    return unmet


def conditions_met(rows: QuerySet[Allocation]) -> dict[str, bool]:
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
            holding |= Q(name__in=names) & (unmet(condition) | _COMING_ELSEWHERE)
        found[key] = not Allocation.objects.filter(holding, deployment=deployment).exists()
    return found


def stopping_later(rows: Iterable[Allocation]) -> set[str]:
    """Return those of a node's instances that have to run on, because one that waits for them is still stopping.

    One with a lease waits for nothing: it has to be gone before its orchestrator starts it elsewhere.
    """
    ending = [row for row in rows if row.desired == Desired.STOP and row.status == Status.RUNNING]
    names = {(row.deployment_id, row.name) for row in ending}
    return {
        row.pk
        for row in ending
        if not row.leased
        and (ensemble := readable(row.deployment.version_id))
        and any((row.deployment_id, name) in names for name in _waiting_for(ensemble, row.name))
    }


def _waiting_for(ensemble: Ensemble, name: str) -> set[str]:
    """Return the allocations that name this one in `wait_for`, also through others."""
    found: set[str] = set()
    more = {name}
    while more:
        specs = ensemble.allocations.values()
        more = {spec.name for spec in specs if not more.isdisjoint(spec.wait_for)} - found
        found |= more
    return found
