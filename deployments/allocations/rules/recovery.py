"""Recovery from a failed allocation: which allocations restart, and when the restarts are used up.

The innermost group of the ensemble's supervisor that lists the allocation decides. Without such a group, its own
`failure_recovery` applies within its ensemble node. Restarts are counted by scope: 0 is the innermost group, 1 the
group around it, and so on. When an allocation has used up the restarts of a scope, the next scope restarts the whole
group below as one failed member. Without a further scope, the allocation stays down. A restart by a wider scope
resets the counts of the narrower ones. With `escalation_strategy: redeploy`, the whole ensemble is the last scope:
every allocation that has not ended starts again.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Final

from capabilities.config.numbers import NUMBERS
from capabilities.rules.backoff import compute_backoff_s
from deployments.ensemble.model import AllocationSpec, AllocationType, Ensemble, SupervisorSpec
from deployments.rules.failures import MACHINE_CAUSES

ONE: Final = "one"
ALL: Final = "all"
REST: Final = "rest"
_REACH: Final = {
    "one_for_one": ONE,
    "one_for_all": ALL,
    "rest_for_one": REST,
    "OneForOne": ONE,
    "AllForOne": ALL,
    "RestForOne": REST,
}
# After these causes another attempt would fail in the same way, or is not wanted.
PERMANENT_CAUSES: Final = frozenset(
    {
        "image_missing",
        "image_unauthorized",
        "build_failed",
        "install_failed",
        "confinement",
        "start_failed",
        "disk_limit",
        "idle_gpus",
        "gpu_failed",
        "gpu_unusable",
    }
)


@dataclass(frozen=True, slots=True)
class PastRestart:
    """An earlier restart that the failed allocation caused: its time, and the scope that it counts for."""

    at: datetime
    scope: int


@dataclass(frozen=True, slots=True)
class RestartScope:
    """Allocations that may restart together: all `members` in starting order, and those that count as `failed`."""

    reach: str
    failed: tuple[str, ...]
    members: tuple[str, ...]

    def select_restarting(self) -> tuple[str, ...]:
        """Return the allocations that restart, in starting order."""
        if self.reach == ALL:
            return self.members
        if self.reach == ONE:
            return tuple(name for name in self.members if name in self.failed)
        first = min(self.members.index(name) for name in self.failed)
        return tuple(name for place, name in enumerate(self.members) if place >= first or name in self.failed)


@dataclass(frozen=True, slots=True)
class RestartDecision:
    """The allocations that restart, after which pause, and the scope that the restart counts for.

    Without names, the allocation stays down; `spent` then says that it has failed too often. With scope None, the
    restart is not counted.
    """

    names: tuple[str, ...] = ()
    pause_s: float = 0.0
    scope: int | None = 0
    spent: bool = False


def decide_restart(
    ensemble: Ensemble,
    name: str,
    cause: str,
    *,
    order: Sequence[str],
    past: Sequence[PastRestart],
    now: datetime,
) -> RestartDecision:
    """Return the decision after the failure of `name`. `order` lists all allocations in starting order."""
    # The orchestrator restarts a group, because its copies may be on several sites.
    if cause in PERMANENT_CAUSES or ensemble.allocations[name].group:
        return RestartDecision()
    order = [other for other in order if not ensemble.allocations[other].group]
    if cause in MACHINE_CAUSES:
        # Such an allocation always restarts, whatever the ensemble says, and the restart is not counted.
        return RestartDecision(_add_network_sharers(ensemble, (name,), order), scope=None)
    spec = ensemble.allocations[name]
    retries = sum(1 for restart in past if restart.scope == 0)
    if spec.type == AllocationType.TASK and retries < spec.retry:
        return RestartDecision(
            _add_network_sharers(ensemble, (name,), order), compute_restart_backoff_s(spec, retries), 0
        )
    levels = list_restart_scopes(ensemble, name, order)
    for depth, scope in enumerate(levels):
        counted = _count_recent_restarts(spec, past, depth, now)
        if counted < _get_restart_limit(spec):
            return RestartDecision(
                _add_network_sharers(ensemble, scope.select_restarting(), order),
                compute_restart_backoff_s(spec, counted),
                depth,
            )
    return RestartDecision(spent=bool(levels) or (spec.type == AllocationType.TASK and spec.retry > 0))


def may_run_again(spec: AllocationSpec, attempts: int) -> bool:
    """Say whether work that its provider has paused continues. `attempts` leaves out those that were evicted."""
    if spec.type != AllocationType.TASK:
        return True
    # A group counts its retries as a whole, from the failure of any replica.
    return not spec.group and (attempts <= spec.retry or spec.failure_recovery in _REACH)


def can_group_restart(spec: AllocationSpec, cause: str, failures: Sequence[datetime], now: datetime) -> bool:
    """Say whether a group runs again. `failures` has the time at which each run has failed, with this one last."""
    if cause in PERMANENT_CAUSES or cause in MACHINE_CAUSES:
        return cause in MACHINE_CAUSES
    earlier = [PastRestart(at, 0) for at in failures[:-1]]
    if spec.type == AllocationType.TASK and len(earlier) < spec.retry:
        return True
    return spec.failure_recovery in _REACH and _count_recent_restarts(
        spec, earlier, 0, now
    ) < _get_restart_limit(spec)


def is_group_backing_off(spec: AllocationSpec, failures: Sequence[datetime], now: datetime) -> bool:
    """Say whether a group has yet to wait after the last of its failures."""
    earlier = _count_recent_restarts(spec, [PastRestart(at, 0) for at in failures[:-1]], 0, now)
    return bool(failures) and now < failures[-1] + timedelta(seconds=compute_restart_backoff_s(spec, earlier))


def list_network_sharers(ensemble: Ensemble, names: Iterable[str]) -> set[str]:
    """Return the allocations that share the network of one of `names`: they lose it with that, and must restart."""
    wanted = set(names)
    return {spec.name for spec in ensemble.allocations.values() if spec.network_owner in wanted}


def _add_network_sharers(ensemble: Ensemble, names: tuple[str, ...], order: Sequence[str]) -> tuple[str, ...]:
    return _sort_by_start_order({*names, *list_network_sharers(ensemble, names)}, order)


def list_restart_scopes(ensemble: Ensemble, name: str, order: Sequence[str]) -> list[RestartScope]:
    """Return the scopes that may restart `name`, the innermost first. Without any, the allocation stays down."""
    groups = _list_enclosing_groups(ensemble.supervisor, name) if ensemble.supervisor is not None else []
    restart_scopes: list[RestartScope] = []
    failed: tuple[str, ...] = (name,)
    for group in groups:
        members = _sort_by_start_order(_collect_allocations(group), order)
        if group.strategy:
            restart_scopes.append(RestartScope(_REACH[group.strategy], failed, members))
        failed = members
    if not restart_scopes and (reach := _REACH.get(ensemble.allocations[name].failure_recovery)):
        node = ensemble.find_allocation_node(name)
        restart_scopes.append(
            RestartScope(reach, (name,), _sort_by_start_order(node.allocations if node else (name,), order))
        )
    if restart_scopes and ensemble.escalation_strategy == "redeploy":
        restart_scopes.append(RestartScope(ALL, restart_scopes[-1].members, tuple(order)))
    return restart_scopes


def compute_restart_backoff_s(spec: AllocationSpec, earlier: int) -> float:
    """Return the pause before a restart after `earlier` others. It doubles each time, up to the longest pause."""
    first, longest = NUMBERS.allocation_backoff_s, NUMBERS.allocation_backoff_max_s
    if spec.restart is not None:
        first, longest = spec.restart.backoff_s, spec.restart.backoff_max_s
    return compute_backoff_s(earlier, first, longest)


def _get_restart_limit(spec: AllocationSpec) -> int:
    return spec.restart.max if spec.restart is not None else NUMBERS.allocation_restarts_max


def _count_recent_restarts(
    spec: AllocationSpec, past: Sequence[PastRestart], depth: int, now: datetime
) -> int:
    within = spec.restart.within_s if spec.restart is not None else NUMBERS.allocation_restarts_within_s
    since = now - timedelta(seconds=within)
    wider = max((restart.at for restart in past if restart.scope > depth), default=None)
    return sum(
        1
        for restart in past
        if restart.scope == depth and restart.at > since and (wider is None or restart.at > wider)
    )


def _list_enclosing_groups(group: SupervisorSpec, name: str) -> list[SupervisorSpec]:
    """Return the groups around `name`, the innermost first, or an empty list if no group from `group` down lists it."""
    for child in group.children:
        if inner := _list_enclosing_groups(child, name):
            return [*inner, group]
    return [group] if name in group.allocations else []


def _collect_allocations(group: SupervisorSpec) -> set[str]:
    return set(group.allocations).union(*(_collect_allocations(child) for child in group.children))


def _sort_by_start_order(names: Iterable[str], order: Sequence[str]) -> tuple[str, ...]:
    """Return those of `names` that take part, in their order. One that is on trial or elsewhere may not."""
    wanted = set(names)
    return tuple(name for name in order if name in wanted)
