"""Watches a world, and judges each step of an engine and each start of a container."""

from collections.abc import Mapping
from datetime import datetime
from itertools import combinations
from typing import NamedTuple

from capabilities.config.numbers import NUMBERS
from deployments.engine.apply import apply_plans
from deployments.engine.plan import RunBeside, StepPlan
from deployments.models import Deployment
from tests.simulation.search import step_rules, update_rules
from tests.simulation.search.steps import Step
from tests.support.simulation.consistency import iter_bookkeeping_problems
from tests.support.simulation.container import Container
from tests.support.simulation.machine import Machine
from tests.support.simulation.world import World

# The deployment, the name and the round of an instance. Its key may differ between two sites.
type Identity = tuple[str, str, int]
IDENTITIES = "SELECT deployment_id, name, round FROM deployments_allocation"
PREPARED = f"{IDENTITIES} WHERE prepared_at IS NOT NULL"


class Run(NamedTuple):
    container: Container
    machine: Machine
    identity: Identity


class Referee:
    def __init__(self, world: World) -> None:
        self._world = world
        # The instances that an update or a move has started beside their predecessors.
        self._beside: set[Identity] = set()
        # When something kept a machine from ending its containers, and until when.
        self._outages: list[tuple[Machine, float, float]] = []

    def apply_plans(self, plans: Mapping[Deployment, StepPlan], now: datetime) -> None:
        """Stand in front of the product's function of this name."""
        prepared = {row for site in self._world.sites for row in site.database.query(PREPARED)}
        machines = self._world.machines
        running = {
            _identify(container, machine) for machine in machines for container in machine.engine.running
        }
        for plan in plans.values():
            identities = {
                instance.key: (plan.facts.id, instance.name, instance.round)
                for instance in plan.facts.instances
            }
            for action in plan.actions:
                if isinstance(action, RunBeside):
                    self._beside.update(identities[key] for key in action.keys)
            step = Step(
                plan,
                now,
                prepared=frozenset(key for key, identity in identities.items() if identity in prepared),
                running=frozenset(key for key, identity in identities.items() if identity in running),
            )
            for check in (*step_rules.CHECKS, *update_rules.CHECKS):
                try:
                    check(step)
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
        runs = [
            Run(container, machine, _identify(container, machine))
            for machine in self._world.machines
            for container in machine.engine.history
            if container.execution.started_at
        ]
        for old, new in combinations(sorted(runs, key=lambda run: run.container.started_at_s), 2):
            at_s = new.container.started_at_s
            if old.identity[:2] == new.identity[:2] and at_s < old.container.ended_at_s:
                is_planned = old.identity in self._beside or new.identity in self._beside
                assert is_planned or not self.has_kept_leases(old.machine, at_s), (
                    f"{new} started beside {old}"
                )

    def has_kept_leases(self, machine: Machine, at_s: float) -> bool:
        """Say whether the machine and its host could work during the last lease. See docs/jobs/interruptions.md."""
        return not any(
            absent in (machine, machine.site) and since_s <= at_s <= until_s + NUMBERS.job_lease_s
            for absent, since_s, until_s in self._outages
        )


def _identify(container: Container, machine: Machine) -> Identity:
    [identity] = machine.site.database.query(f"{IDENTITIES} WHERE id = ?", container.request.allocation_id)
    return identity
