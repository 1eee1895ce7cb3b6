"""The order of restarts and stops among allocations with `wait_for`. Each waits only for those that it names.

The wanted version has the conditions, because a new version changes them without replacing an instance.
"""

from collections.abc import Iterable
from typing import Final

from django.db.models import F, Q, QuerySet

from deployments.ensemble.model import COMPLETED, HEALTHY, STARTED, Ensemble
from deployments.models import RESTARTING, Allocation
from deployments.rules.states import AllocationStatus as Status
from deployments.rules.states import Desired, HealthState
from deployments.versions.selectors import find_readable_ensemble, load_version_ensemble

# Another site does not report whether an attempt is a restart.
_COMING_ELSEWHERE: Final = (
    ~Q(node__site="")
    & Q(desired=Desired.RUN)
    & (Q(status=Status.PENDING) | Q(desired_attempt__gt=F("attempt")))
)


def build_unmet_condition_filter(condition: str) -> Q:
    """Return the filter for rows that hold back the restart of an allocation which waits for them."""
    unmet = RESTARTING & Q(status=Status.PENDING)
    if condition != STARTED:
        unmet |= Q(status=Status.RUNNING, health=HealthState.STARTING)
    if condition not in (STARTED, HEALTHY):
        unmet |= Q(status=Status.RUNNING, awaited_to_end=True)
    return unmet


def evaluate_restart_conditions(rows: QuerySet[Allocation]) -> dict[str, bool]:
    """Return, for each of the rows that waits for a restart and has `wait_for`, whether its conditions hold."""
    met = {}
    waiting = rows.filter(RESTARTING, status=Status.PENDING).order_by()
    for key, name, deployment, version in waiting.values_list(
        "pk", "name", "deployment_id", "deployment__version_id"
    ):
        spec = load_version_ensemble(version).allocations.get(name)
        if spec is None or not spec.wait_for:
            continue
        holding = Q()
        for condition in (STARTED, HEALTHY, COMPLETED, ""):
            names = [other for other in spec.depends_on if spec.wait_for.get(other, "") == condition]
            holding |= Q(name__in=names) & (build_unmet_condition_filter(condition) | _COMING_ELSEWHERE)
        met[key] = not Allocation.objects.filter(holding, deployment=deployment).exists()
    return met


def list_deferred_stops(rows: Iterable[Allocation]) -> set[str]:
    """Return those of a node's instances that have to run on, because one that waits for them is still stopping.

    One with a lease waits for nothing: it has to be gone before its orchestrator starts it elsewhere.
    """
    ending = [row for row in rows if row.desired == Desired.STOP and row.status == Status.RUNNING]
    names = {(row.deployment_id, row.name) for row in ending}
    return {
        row.pk
        for row in ending
        if not row.leased
        and (ensemble := find_readable_ensemble(row.deployment.version_id))
        and any((row.deployment_id, name) in names for name in _list_dependents(ensemble, row.name))
    }


def _list_dependents(ensemble: Ensemble, name: str) -> set[str]:
    """Return the allocations that name this one in `wait_for`, also through others."""
    dependents: set[str] = set()
    frontier = {name}
    while frontier:
        specs = ensemble.allocations.values()
        frontier = {spec.name for spec in specs if not frontier.isdisjoint(spec.wait_for)} - dependents
        dependents |= frontier
    return dependents
