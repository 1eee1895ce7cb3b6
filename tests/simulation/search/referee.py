"""Watches a world, and judges each step of an engine and each start of a container."""

import math
from collections.abc import Mapping
from datetime import datetime
from itertools import combinations

from capabilities.config.numbers import NUMBERS
from deployments.engine.apply import apply_plans
from deployments.engine.plan import RunBeside, StepPlan
from deployments.models import Deployment
from node.machine.rules.instances import to_public_allocation_id
from tests.simulation.search import step_rules, update_rules
from tests.simulation.search.steps import Step
from tests.support.simulation.consistency import iter_bookkeeping_problems
from tests.support.simulation.container import Container
from tests.support.simulation.machine import Machine
from tests.support.simulation.world import World

PREPARED = "SELECT id FROM deployments_allocation WHERE prepared_at IS NOT NULL"


class Referee:
    def __init__(self, world: World) -> None:
        self._world = world
        # The instances that an update or a move has started beside their predecessors.
        self._beside: set[str] = set()
        # When something kept a machine from ending its containers, and until when.
        self._outages: list[tuple[Machine, float, float]] = []

    def apply_plans(self, plans: Mapping[Deployment, StepPlan], now: datetime) -> None:
        """Stand in front of the product's function of this name."""
        prepared = frozenset(key for site in self._world.sites for (key,) in site.database.query(PREPARED))
        running = frozenset(
            container.request.allocation_id
            for machine in self._world.machines
            for container in machine.engine.running
        )
        for plan in plans.values():
            self._beside.update(*(action.keys for action in plan.actions if isinstance(action, RunBeside)))
            for check in (*step_rules.CHECKS, *update_rules.CHECKS):
                try:
                    check(Step(plan, now, prepared, running))
                except AssertionError as error:
                    # The product would catch it, and try the step again.
                    error.add_note(f"{check.__name__}: {[str(action) for action in plan.actions]}")
                    self._world.scheduler.errors.append(error)
        apply_plans(plans, now)

    def record_outage(self, machine: Machine, seconds: float) -> None:
        self._outages.append((machine, self._world.now_s, self._world.now_s + seconds))

    def check(self) -> None:
        for site in self._world.sites:
            problems = list(iter_bookkeeping_problems(site))
            assert not problems
        started = sorted(
            (
                (container, machine)
                for machine in self._world.machines
                for container in machine.engine.history
                if container.started_at_s < math.inf
            ),
            key=lambda pair: pair[0].started_at_s,
        )
        for (old, machine), (new, _) in combinations(started, 2):
            if new.started_at_s < old.ended_at_s and _get_public_id(old) == _get_public_id(new):
                assert self._may_overlap(old, new, machine), f"{new} started while {old} ran on {machine}"

    def has_kept_leases(self, machine: Machine, at_s: float) -> bool:
        """Say whether the machine and its host could work during the last lease. See docs/jobs/interruptions.md."""
        return not any(
            absent in (machine, machine.site) and since_s <= at_s <= until_s + NUMBERS.job_lease_s
            for absent, since_s, until_s in self._outages
        )

    def _may_overlap(self, old: Container, new: Container, machine: Machine) -> bool:
        keys = {old.request.allocation_id, new.request.allocation_id}
        return bool(keys & self._beside) or not self.has_kept_leases(machine, new.started_at_s)


def _get_public_id(container: Container) -> str:
    return to_public_allocation_id(container.request.allocation_id)
