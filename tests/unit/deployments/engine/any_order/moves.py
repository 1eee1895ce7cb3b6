"""A network in which `db` really writes to its volume, and what a move promises about that."""

import itertools

from bench.sim.sites.deployment import Deployment
from bench.sim.sites.orchestrator import Orchestrated
from bench.sim.sites.world import Node
from deployments.engine.plan import ActivateStandby, FinishUpdate, RunBeside, StepPlan
from deployments.engine.rules.phases import Phase
from deployments.engine.subjects import Instance
from deployments.rules.states import AllocationStatus, UpdateState
from tests.unit.deployments.engine.any_order.network import Network, Step


class WithData(Network):
    """Each start and each end of `db` writes a number. Only a loss lets it go on without what it has written."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self.missed: list[str] = []  # the instances that began without some of it
        self._written: frozenset[int] = frozenset()
        self._numbers = itertools.count()
        self._beside: set[str] = set()  # the instances that a move has started beside those that they replace
        self._afresh: set[int] = set()  # the rounds that may have left the volume behind
        self._taken_to: set[Node] = set()  # their machines, which `db` may reach only in a later round

    @property
    def shop(self) -> Orchestrated:
        (deployment,) = self.home.deployments.values()
        assert isinstance(deployment, Orchestrated)
        return deployment

    def nothing_is_lost(self) -> None:
        volume = self.shop.volume
        assert not self.missed, f"{self.missed} began without data"
        assert not self._written or self._written in volume.copies.values(), "no machine has all the data"

    def started(self, deployment: Deployment, instance: Instance) -> None:
        super().started(deployment, instance)
        if instance.name == "db":
            node, volume = self.nodes[instance.machine.id], self.shop.volume
            there = volume.copies.get(node, frozenset())
            if there != self._written and node not in self._taken_to:
                self.missed.append(instance.key)
            self._afresh = {number for number in self._afresh if number > instance.round}
            self._taken_to.clear()
            volume.home = node
            self._written = volume.copies[node] = there | {next(self._numbers)}

    def stopped(self, deployment: Deployment, instance: Instance) -> None:
        node, copies = self.nodes[instance.machine.id], self.shop.volume.copies
        if instance.name == "db" and copies.get(node) == self._written:
            self._written = copies[node] = self._written | {next(self._numbers)}

    def stepped(self, deployment: Deployment, plan: StepPlan) -> None:
        super().stepped(deployment, plan)
        if plan.facts.move:
            self._beside.update(*(action.keys for action in plan.actions if isinstance(action, RunBeside)))
        activated = (
            instance
            for action in plan.actions
            if isinstance(action, ActivateStandby)
            for instance in action.instances
        )
        self._afresh |= {instance.round for instance in activated if instance.name == "db"}
        taken = (instance for instance in plan.expected.primaries.instances if instance.round in self._afresh)
        self._taken_to |= {
            self.nodes[instance.machine.id] for instance in taken if instance.node == self.shop.volume.node
        }

    def _conflicts(self, starting: Deployment, new: Instance, other: Deployment, running: Instance) -> bool:
        if (
            new.name == running.name
            and max(running, new, key=lambda candidate: candidate.round).key in self._beside
        ):
            return new.name == "db" or new.hash in self.single
        return super()._conflicts(starting, new, other, running)

    def _find_required_machine(self, deployment: Deployment, node: str) -> Node | None:
        facts, shop = deployment.rows, self.shop
        if facts.move and node in facts.move.origins:
            return shop.target
        if node != shop.volume.node or facts.sought:
            return None
        if facts.update is None and facts.running_at and facts.version["db"].redeploy:
            self._afresh.add(facts.round)
            return None
        # As in `deployments.storage.volume.homes`: where it is told to start, where it ran, where it is placed.
        coming = [instance for instance in facts.primaries.active if instance.name == "db"]
        starting = (
            instance
            for instance in coming
            if instance.phase is Phase.SERVING and instance.status is AllocationStatus.PENDING
        )
        homes = [*(self.nodes[instance.machine.id] for instance in starting), shop.volume.home]
        return next(filter(None, [*homes, *(self.nodes[instance.machine.id] for instance in coming)]), None)

    def _admits(self, deployment: Deployment, node: Node) -> bool:
        update = deployment.rows.update
        leaving = update.move.origins.values() if update and update.move and not update.back else ()
        return node is self.shop.target or all(origin.id != node.id for origin in leaving)


def the_source_goes_only_when_the_target_is_up(step: Step) -> None:
    facts = step.plan.facts
    done = any(
        isinstance(action, FinishUpdate) and action.state is UpdateState.DONE for action in step.plan.actions
    )
    for name, origin in facts.move.origins.items() if done and facts.move else ():
        there = [instance for instance in step.plan.expected.primaries.instances if instance.node == name]
        assert not any(instance.active and instance.machine.id == origin.id for instance in there), (
            f"{name} has not left"
        )
        assert all(instance.up for instance in step.plan.expected.primaries.active if instance in there), (
            f"{name} is not up"
        )
