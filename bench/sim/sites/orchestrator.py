"""A deployment at the site that it was submitted to: its rounds, its commits, and what people wish."""

import math
from collections.abc import Mapping, Sequence
from dataclasses import replace
from datetime import timedelta
from typing import Any

from bench.sim.sites.conversation import Conversation
from bench.sim.sites.deployment import Deployment
from bench.sim.sites.provider import keeps_bids
from bench.sim.sites.volume import Volume
from bench.sim.sites.world import Node, Site, World, seconds
from capabilities.config.numbers import NUMBERS
from deployments.engine import facts
from deployments.engine.effects import apply_desired_to_part
from deployments.engine.facts import BiddingState, DeploymentFacts, RoundFailed, RoundOpen, RoundPending
from deployments.engine.plan import (
    Action,
    Commit,
    CopyVolumes,
    FinishUpdate,
    FinishVolumeCopy,
    RequestBids,
    Retire,
    RollBack,
    RunBeside,
    StartMove,
    StepPlan,
    Stop,
    StopPredecessors,
    SwitchOver,
)
from deployments.engine.subjects import Instance, MoveFacts, PartFacts, UpdateFacts
from deployments.remote.rules.leases import LOST_TIMEOUT
from deployments.rules.states import AllocationStatus, Desired, UpdateState
from deployments.rules.versions import DesiredAllocation
from deployments.spec.ensemble.model import COMPLETED
from deployments.statements.requests import AskedForBy, ReplacedByDeployment

DEADLINE = timedelta(seconds=NUMBERS.deployment_deadline_s)


class Orchestrated(Deployment):
    """A submitted deployment."""

    def __init__(
        self,
        world: World,
        site: Site,
        key: str,
        version: Mapping[str, DesiredAllocation],
        replaces: Sequence[Deployment] = (),
    ) -> None:
        now = world.now
        rows = DeploymentFacts(id=key, version=version, changed_at=now, deadline_at=now + DEADLINE)
        super().__init__(world, site, rows)
        self.predecessors = list(replaces)
        self.conversations: dict[str, Conversation] = {}
        mounting = (allocation.node for allocation in version.values() if allocation.spec.volumes)
        self.volume = Volume(self, next(mounting, ""))
        self.target: Node | None = None  # of the move that somebody has asked for
        self._closes_at: float | None = None  # of the round that is not decided
        self._winners: Mapping[str, Node] = {}
        self.wake()

    def stop_allocation(self, instance: Instance) -> None:
        """Wish what `./dms stop` of an allocation does."""
        self.do(Stop(AskedForBy("somebody"), (instance,)))
        self.advance(RoundPending())

    def start_allocation(self, instance: Instance) -> None:
        """Wish the next attempt of an allocation, which runs or has ended."""
        self.change(instance.key, desired=Desired.RUN, desired_attempt=instance.attempt + 1)
        if instance.live and instance.site:
            self.do(SwitchOver(AskedForBy("somebody"), (instance,)))  # this tells its site
        self.advance(RoundPending())

    def change_to(self, version: Mapping[str, DesiredAllocation], *, canary: int = 0) -> None:
        """Want another version, as `deployments.engine.update.changes` does."""
        rows = self.rows
        previous, since = rows.version, rows.round
        if rows.update is not None:
            previous, since = rows.version if rows.update.back else rows.update.other, rows.update.round
        self._closes_at = None
        self.store(version=version)
        if not rows.ended and any(instance.desired is Desired.RUN for instance in rows.current.values()):
            self.store(running_at=rows.running_at or self.world.now)
        if (
            any(instance.begun for instance in rows.instances)
            if rows.ended
            else self.rows.running_at is not None
        ):
            patience_s, now = DEADLINE.total_seconds(), self.world.now
            times: dict[str, Any] = {"patience_s": patience_s, "changed_at": now}
            self.store(
                update=UpdateFacts(
                    number=2,
                    previous=1,
                    other=previous,
                    round=since,
                    canary=0 if rows.ended else canary,
                    **times,
                )
            )
        if rows.ended:
            self.start(changed=True)
        else:
            self.advance(RoundPending())

    def move_to(self, target: Node | None) -> None:
        """Move all that runs elsewhere to a node, or everything to any other."""
        rows, now = self.rows, self.world.now
        running = (
            instance
            for instance in rows.current.values()
            if instance.paused or (instance.live and instance.desired is Desired.RUN)
        )
        origins = {
            instance.node: instance.machine
            for instance in running
            if target is None or instance.machine.id != target.id
        }
        home, origin = self.volume.home, origins.get(self.volume.node)
        starting = (
            instance.node
            for instance in rows.current.values()
            if instance.active and instance.status is AllocationStatus.PENDING
        )
        if home and origin and home.id != origin.id and self.volume.node in starting:
            return  # as `deployments.operations.move.services.plan_move`, which refuses this
        if origins:
            self.do(StartMove(AskedForBy("somebody"), origins))
            assert self.rows.update is not None
            self.store(update=replace(self.rows.update, move=MoveFacts(origins=origins), changed_at=now))
            self._closes_at, self.target = None, target
            self.advance(RoundPending())

    def promote(self) -> None:
        """Let the update go on beyond its canaries."""
        assert self.rows.update is not None
        going_on = replace(self.rows.update, canary=0, state=UpdateState.ROLLING, changed_at=self.world.now)
        self.store(update=going_on)
        self.advance(RoundPending())

    def cancel(self) -> None:
        """Go back to the version before the update."""
        self._closes_at = None
        self.volume.go_back()
        self.do(RollBack(AskedForBy("somebody"), UpdateState.CANCELLING))
        self.advance(RoundPending())

    def start(self, chosen: Sequence[Instance] = (), *, changed: bool = False) -> None:
        """Start an ended deployment again, or only the `chosen` allocations. `changed`: it has a new version."""
        now, current = self.world.now, list(self.rows.current.values())
        unfinished = [instance for instance in current if instance.status is not AllocationStatus.COMPLETED]
        before = [predecessor for predecessor in self.predecessors if not predecessor.rows.ended]
        starting = chosen if chosen and not before else unfinished if changed else unfinished or current
        launch = all(instance in starting for instance in unfinished)
        self._closes_at, self.predecessors = None, before
        self.reopen(round=self.rows.round + 1, deadline_at=now + DEADLINE, running_at=None if launch else now)
        for instance in current:
            self.change(instance.key, interruption=None)
        for restarting in (instance for instance in starting if not instance.retired):
            self.change(restarting.key, desired=Desired.RUN, desired_attempt=restarting.attempt + 1)
        self.advance(RoundPending())

    def observe(self, bidding: BiddingState = None) -> DeploymentFacts:
        """Return the facts, with the open round, the notices that have reached this site, and the copies of a move."""
        facts = super().observe(bidding or (None if self._closes_at is None else RoundOpen()))
        told = {node.id for node in self.world.nodes.values() if node.notice and node.site.reachable}
        if told or any(instance.notice for instance in facts.instances):
            noticed = (
                replace(instance, notice="it has to leave" * (instance.machine.id in told))
                for instance in facts.instances
            )
            facts = replace(facts, instances=tuple(noticed))
        return replace(facts, update=self.volume.observed(facts.update)) if facts.update else facts

    def apply(self, plan: StepPlan) -> BiddingState:
        """Stop predecessors, ask for bids, and commit."""
        bidding: BiddingState = None
        if plan.facts.queued and not plan.expected.queued:  # the time in the queue does not count
            self.store(deadline_at=self.world.now + DEADLINE)
        for action in plan.actions:
            self._follow_move(plan, action)
            if isinstance(action, StopPredecessors):
                for old in (predecessor for predecessor in self.predecessors if not predecessor.rows.ended):
                    old.stop()
                    old.do(Retire(ReplacedByDeployment("somebody"), old.rows.instances))
            elif isinstance(action, RollBack | StartMove):
                self._closes_at = self.target = None  # the bids are for another version or place
            elif isinstance(action, RequestBids):
                bidding = self._ask(action, plan.facts.sought)
            elif isinstance(action, Commit):
                bidding = self._commit(action)
        return bidding

    def _follow_move(self, plan: StepPlan, action: Action) -> None:
        update = plan.facts.update
        if isinstance(action, SwitchOver | RunBeside):
            self.volume.ran |= action.keys
        elif update is None or update.move is None:
            return
        elif isinstance(action, CopyVolumes):
            self.volume.copy(update)
        elif isinstance(action, FinishVolumeCopy):
            self.volume.copy_rest()
        elif isinstance(action, RollBack):
            self.volume.go_back()
        elif isinstance(action, FinishUpdate):
            self.volume.clear_up(update, action.state)
            self.store(moved_at=self.world.now)

    def advanced(self) -> None:
        """Tell the sites whose part has another generation."""
        for conversation in self.conversations.values():
            conversation.wake()

    def recover(self) -> None:
        """Go on after a start of the site."""
        for conversation in self.conversations.values():
            conversation.asking = False
        super().recover()

    def calm_until(self) -> float:
        """Return when the first site with instances may count as lost."""
        heard = (self.rows.parts[instance.site].heard_at for instance in self.rows.live if instance.site)
        return min((seconds(at + LOST_TIMEOUT) for at in heard), default=math.inf)

    def _ask(self, action: RequestBids, sought: str) -> BiddingState:
        loop = self.world.loop
        if self._closes_at is None or action.standby != sought:
            self.store(round=self.rows.round + 1, asked_at=self.world.now, sought=action.standby)
            without = self._refusers() | (
                self._unfit_for_standby(action.standby) if action.standby else set()
            )
            takes_s, self._winners = self.world.bids(self, action.names, action.machines, without)
            self._closes_at = loop.now + takes_s
            loop.at(self._closes_at, self.wake)
        if self._closes_at > loop.now:
            return RoundPending()
        self._closes_at = None
        if not self._winners:
            return RoundFailed(
                self.rows.list_ensemble_nodes(action.names), (), may_wait=self.rows.queue_wanted
            )
        return facts.RoundWon({name: node.seen_by(self.site) for name, node in self._winners.items()})

    def _refusers(self) -> set[str]:
        lately = self.world.loop.now - NUMBERS.part_refused_s
        return {
            name
            for name, part in self.rows.parts.items()
            if self.conversations[name].refused_at > lately or part.lost_at is not None
        }

    def _unfit_for_standby(self, node: str) -> set[str]:
        taken = (
            instance
            for instance in self.rows.instances
            if instance.node == node and (instance.live or not instance.retired)
        )
        return {instance.machine.name for instance in taken}

    def _commit(self, action: Commit) -> BiddingState:
        if paused := [self.rows.returning[name] for name in action.names if name in self.rows.returning]:
            for instance in paused:
                self.change(instance.key, desired=Desired.RUN, desired_attempt=instance.attempt + 1)
            return None
        new = [self._instance(name, action) for name in action.names]
        if not keeps_bids(self.world, self.rows.id, [instance for instance in new if not instance.site]):
            return facts.CommitRefused("its node has no room", ())
        generations = {
            name: self._open(name) for name in dict.fromkeys(instance.site for instance in new) if name
        }
        self.add(replace(instance, generation=generations.get(instance.site, 0)) for instance in new)
        return None

    def _instance(self, name: str, action: Commit) -> Instance:
        rows = self.rows
        wanted, key = rows.version[name], f"{rows.id}.{name}~{rows.round}"
        machine = action.machines[wanted.node]
        instance = Instance(
            key=key,
            name=name,
            node=wanted.node,
            machine=machine,
            round=rows.round,
            hash=wanted.hash,
            level=len(wanted.spec.depends_on),
            awaited_to_end=wanted.spec.ready_when == COMPLETED,
            redeploy=wanted.redeploy,
            fenced=wanted.fenced,
            bound_to_machine=wanted.bound_to_machine,
            spare=bool(action.standby),
            desired=Desired.HOLD,
            leased=bool(machine.site),
            attempt=max(
                (instance.attempt for instance in rows.instances if instance.name == name), default=0
            ),
        )
        blocked_by = self.world.blocked_by(self, instance)
        return (
            replace(instance, blocked_by=blocked_by, blocked_reason="there is no capacity for both")
            if blocked_by
            else instance
        )

    def _open(self, name: str) -> int:
        """Ask a site to commit; return the generation of its part."""
        site, now = self.world.sites[name], self.world.now
        part = self.rows.parts.get(name) or PartFacts(site=name, name=name, heard_at=now)
        self.store(parts={**self.rows.parts, name: apply_desired_to_part(part, Desired.HOLD, now)})
        if name not in self.conversations:
            self.conversations[name] = Conversation(self, site)
        return self.rows.parts[name].generation
