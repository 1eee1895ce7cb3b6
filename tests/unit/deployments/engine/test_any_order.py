"""The engine keeps its six rules in any order of commands, losses, partitions, crashes and repeated messages.

`--hypothesis-show-statistics` shows how often the examples reach each action and each change of status.
"""

import sys
from collections.abc import Callable

import pytest
from hypothesis import HealthCheck, currently_in_test_context, event, note, seed, settings
from hypothesis import strategies as st
from hypothesis.stateful import (
    RuleBasedStateMachine,
    initialize,
    invariant,
    precondition,
    rule,
    run_state_machine_as_test,
)

from bench.sim.sites import faults
from bench.sim.sites.orchestrator import Orchestrated
from bench.sim.sites.world import Flaw, Node, Weather
from deployments.engine.facts import DeploymentFacts
from deployments.engine.rules.standby import count_missing_standbys
from deployments.engine.subjects import Instance
from deployments.rules.failures import Cause
from deployments.rules.states import AllocationStatus, Desired, PartState, Status, UpdateState
from deployments.rules.versions import DesiredAllocation
from deployments.spec.ensemble.model import CONTINUE, PAUSE, START_FIRST, STOP_FIRST, UpdateSpec
from tests.support.examples import get_search_length, get_search_seed
from tests.support.rotation import rotate
from tests.unit.deployments.engine.any_order import moves, rules, standbys, updates
from tests.unit.deployments.engine.any_order.network import NODES, REPLICAS, Network, Step, wanted

pytestmark = pytest.mark.ci

# Within a message, a start, a stop, a lease, the timeout for a site that starts something, and a commit.
PAUSES = st.sampled_from([5.0, 0.0, 0.1, 0.5, 1.0, 15.0, 30.0, 45.0, 80.0, 320.0])
# Within the bids, the first copy, the gap and the start of a move.
MOMENTS = st.sampled_from([0.1, 2.0, 5.0, 7.0, 9.0, 11.0, 14.0, 45.0])
WHICH = st.integers(0, 5)
NAMES = st.sampled_from(list(NODES))
WEATHERS = st.sampled_from([Weather(), Weather(0.1, 0.2, 0.3), Weather(0.4, 0.3, 0.5)])
FLAWS = st.sampled_from([None, None, None, *Flaw])
POLICIES = st.none() | st.builds(
    UpdateSpec,
    order=st.sampled_from(["", STOP_FIRST, START_FIRST]),
    parallelism=st.sampled_from([1, 2, 0]),
    delay_ns=st.sampled_from([0, 10 * 10**9]),
    monitor_ns=st.sampled_from([0, 20 * 10**9]),
    failure_action=st.sampled_from([UpdateSpec().failure_action, PAUSE, CONTINUE]),
    max_failure_ratio=st.sampled_from([0.0, 0.0, 0.4]),
)
# What a version adds to the one before it, or drops.
TOGGLED = st.sampled_from([(), (), ("mail", "cache"), ("cache",), ("migrate",), REPLICAS, REPLICAS[2:]])
QUIET_S = 70.0
LAUNCHED = (Status.PROVISIONING, Status.RUNNING, Status.UPDATING)


class AnyOrder(RuleBasedStateMachine):
    """Each input is followed by a pause, in which the sites do what they can."""

    world = Network
    keeps_files = False
    network: Network
    deployment: Orchestrated  # the newest one

    @initialize(
        luck=st.integers(0, 2**16),
        staying=st.sets(st.sampled_from(sorted(set(NODES.values())))),
        pin=st.none() | WHICH,
        tight=st.sets(WHICH),
        redundancy=st.dictionaries(st.sampled_from(["shop", "post"]), st.integers(1, 2)),
        more=st.sampled_from([("mail",), ("mail", "migrate"), REPLICAS]),
        weather=WEATHERS,
        pause_s=PAUSES,
    )
    def submit(
        self,
        luck: int,
        staying: set[str],
        pin: int | None,
        tight: set[int],
        redundancy: dict[str, int],
        more: tuple[str, ...],
        weather: Weather,
        pause_s: float,
    ) -> None:
        self.network, self.staying = self.world(luck), staying
        self.network.weather, self.quiet, self.redundancy = weather, False, redundancy
        self.images = self._seen = 0
        if pin is not None:
            self.network.pins["post"] = list(self.network.nodes.values())[pin]
        self.network.tight = {list(self.network.nodes.values())[which] for which in tight}
        version = self._version({}, {"db", "web", *more})
        self.deployment = Orchestrated(self.network, self.network.home, "d0", version)
        self._advance_time(pause_s)

    @rule(pause_s=PAUSES, weather=WEATHERS)
    def change_the_weather(self, pause_s: float, weather: Weather) -> None:
        self.network.weather = weather
        self._advance_time(pause_s)

    @precondition(lambda self: self.may_disturb())
    @rule(name=NAMES, stop=st.booleans(), pause_s=PAUSES)
    def stop_start_or_restart_an_allocation(self, name: str, stop: bool, pause_s: float) -> None:
        facts = self.deployment.rows
        instance = facts.current.get(name) if name in facts.version else None
        if instance is not None and facts.ended:
            self._start_deployment(instance)
        elif instance is not None and self._accepts_commands() and not instance.retired:
            if stop and instance.live and instance.active:
                self.deployment.stop_allocation(instance)
            elif not instance.new or not instance.live:
                self.deployment.start_allocation(instance)
        self._advance_time(pause_s)

    @precondition(lambda self: self.may_disturb())
    @rule(pause_s=PAUSES, again_s=st.none() | PAUSES)
    def stop_and_start_the_deployment(self, pause_s: float, again_s: float | None) -> None:
        if self.network.home.up and not self.deployment.rows.ended:
            self.deployment.stop()
        self._advance_time(pause_s)
        if again_s is not None:
            self._start_deployment()
            self._advance_time(again_s, more=True)

    @rule(
        changed=st.sets(NAMES) | st.just(set(NODES)),
        toggled=TOGGLED,
        flaw=FLAWS,
        policy=POLICIES,
        canary=st.sampled_from([0, 0, 1]),
        pause_s=PAUSES,
    )
    def apply_a_version(
        self,
        changed: set[str],
        toggled: tuple[str, ...],
        flaw: Flaw | None,
        policy: UpdateSpec | None,
        canary: int,
        pause_s: float,
    ) -> None:
        facts = self.deployment.rows
        able = self._may_start() if facts.ended else self.network.home.up and facts.desired is Desired.RUN
        if able and not (self.deployment.predecessors or facts.move):
            kept = {name: desired for name, desired in facts.version.items() if name not in changed}
            version = self._version(kept, facts.version.keys() ^ toggled, flaw, policy)
            self.deployment.change_to(version, canary=canary)
        self._advance_time(pause_s)

    @precondition(lambda self: self.deployment.rows.update is not None)
    @rule(promote=st.booleans(), pause_s=PAUSES)
    def promote_or_cancel_the_update(self, promote: bool, pause_s: float) -> None:
        update = self.deployment.rows.update
        if update and self._accepts_commands() and not update.back:
            if promote and update.canary and update.state is not UpdateState.HALTED:
                self.deployment.promote()
            else:
                self.deployment.cancel()
        self._advance_time(pause_s)

    @precondition(lambda self: self.may_disturb())
    @rule(broken=st.booleans(), pause_s=PAUSES)
    def replace_the_deployment(self, broken: bool, pause_s: float) -> None:
        home, before = self.network.home, self.deployment.rows.version
        if home.up:
            version = self._version({}, set(before), Flaw.NO_IMAGE if broken else None)
            unfinished = [deployment for deployment in home.deployments.values() if not deployment.rows.ended]
            self.deployment = Orchestrated(
                self.network, home, f"d{len(home.deployments)}", version, unfinished
            )
        self._advance_time(pause_s)

    @precondition(lambda self: self.may_disturb())
    @rule(names=st.just(set(NODES)) | st.sets(NAMES), fails=st.booleans(), pause_s=PAUSES)
    def let_programs_end(self, names: set[str], fails: bool, pause_s: float) -> None:
        status = AllocationStatus.FAILED if fails else AllocationStatus.COMPLETED
        for node, deployment, instance in list(self.network.executions()):
            if node.works and instance.name in names:
                deployment.worker.end(instance.key, status, "exit_code")
        self._advance_time(pause_s)

    @precondition(lambda self: self.may_disturb())
    @rule(which=WHICH, pause_s=PAUSES, ends=st.booleans())
    def switch_a_machine_off(self, which: int, pause_s: float, ends: bool) -> None:
        node = self._node(which)
        self._inject_fault(lambda away: faults.power(self.network, node, on=not away), pause_s, ends=ends)

    @precondition(lambda self: self.may_disturb())
    @rule(which=WHICH, pause_s=PAUSES, ends=st.booleans())
    def cut_a_machine_off(self, which: int, pause_s: float, ends: bool) -> None:
        node = self._node(which)
        self._inject_fault(lambda away: faults.cut(self.network, node, off=away), pause_s, ends=ends)

    @precondition(lambda self: self.may_disturb())
    @rule(which=WHICH, pause_s=PAUSES)
    def crash_a_site(self, which: int, pause_s: float) -> None:
        site = self._node(which).site
        self._inject_fault(lambda away: faults.crash(self.network, site, away=away), pause_s, ends=True)

    @precondition(lambda self: self.may_disturb())
    @rule(which=WHICH, guests=st.booleans(), pause_s=PAUSES)
    def drain_a_node_or_end_its_guest_hours(self, which: int, guests: bool, pause_s: float) -> None:
        node = self._node(which)
        node.reclaimed, node.drained = guests, not guests
        for deployment in node.site.deployments.values():
            deployment.wake()
        self._advance_time(pause_s)

    @rule()
    def make_healthy_and_wait(self) -> None:
        network = self.network
        network.weather = Weather()
        self._advance_time(0)
        for node in network.nodes.values():
            node.drained = node.notice = node.reclaimed = False
            faults.cut(network, node, off=False)
            faults.power(network, node, on=True)
        # A launch may need its whole deadline to fail, and so may an update and its rollback.
        for _ in range(30):
            before = len(network.steps)
            self._advance_time(QUIET_S, more=True)
            calm = (_is_settled(deployment.rows) for deployment in network.home.deployments.values())
            if len(network.steps) == before and all(calm):
                break
        self.quiet = True

    @invariant()
    def rule_1_nothing_runs_twice(self) -> None:
        rules.nothing_runs_twice(self.network)

    @invariant()
    def rule_2_only_a_prepared_successor_stops_what_works(self) -> None:
        self._each_step(rules.only_a_prepared_successor_stops_what_works)

    @invariant()
    def rule_3_a_version_leaves_unchanged_instances_alone(self) -> None:
        self._each_step(rules.a_version_leaves_unchanged_instances_alone)

    @invariant()
    def rule_4_failures_affect_only_their_ensemble_node(self) -> None:
        self._each_step(rules.failures_affect_only_their_ensemble_node)

    @invariant()
    def rule_5_plans_end_with_a_true_status(self) -> None:
        rules.steps_are_few(self.network.steps)
        for deployment in self._settled():
            rules.the_status_is_true(self.network, deployment)

    @invariant()
    def rule_6_sites_hold_what_is_wanted(self) -> None:
        for deployment in self._settled():
            rules.sites_hold_what_is_wanted(self.network, deployment)

    @invariant()
    def the_promises_of_updates_hold(self) -> None:
        for check in updates.CHECKS:
            self._each_step(check)

    @invariant()
    def the_promises_of_standbys_hold(self) -> None:
        for check in standbys.CHECKS:
            self._each_step(check)
        for deployment in self._settled():
            standbys.all_needed_standbys_exist(self.network, deployment)

    @invariant()
    def the_status_transitions_are_valid(self) -> None:
        self._each_step(rules.the_status_transitions_are_valid)

    def may_disturb(self) -> bool:
        """Return whether faults and stops may come now."""
        return True

    def teardown(self) -> None:
        """After a passing example, check the rules without faults, and again after stopping everything."""
        if sys.exception() is not None or not hasattr(self, "deployment"):
            return
        self._check_at_rest()
        for deployment in (deployment for deployment in self._settled() if not deployment.rows.ended):
            deployment.stop()
        self._check_at_rest()
        assert all(deployment.rows.ended for deployment in self.network.deployments())

    def _check_at_rest(self) -> None:
        self.make_healthy_and_wait()
        for name in (name for name in dir(self) if name.startswith(("rule_", "the_"))):
            getattr(self, name)()

    def _each_step(self, check: Callable[[Step], None]) -> None:
        for step in self.network.steps:
            check(step)

    def _settled(self) -> list[Orchestrated]:
        submitted = self.network.home.deployments.values()
        return [deployment for deployment in submitted if self.quiet and isinstance(deployment, Orchestrated)]

    def _advance_time(self, seconds: float, *, more: bool = False) -> None:
        """Let time pass. The invariants have seen the earlier steps, unless this is `more` of the same input."""
        network = self.network
        if not more:
            del network.steps[: self._seen]
        self.quiet, shown = False, len(network.steps) if more else 0
        network.loop.run(network.loop.now + seconds)
        self._seen = len(network.steps)
        for step in network.steps[shown:] if currently_in_test_context() else ():
            _log_step(step)

    def _inject_fault(self, fault: Callable[[bool], None], pause_s: float, *, ends: bool) -> None:
        fault(True)
        self._advance_time(pause_s)
        if ends:
            fault(False)

    def _node(self, which: int) -> Node:
        """Return a node; those with instances come first."""
        used = [self.network.nodes[instance.machine.id] for instance in self.deployment.rows.live]
        return [*used, *self.network.nodes.values()][which]

    def _accepts_commands(self) -> bool:
        facts = self.deployment.rows
        launched = facts.status in LAUNCHED and not facts.launching
        return self.network.home.up and launched and facts.desired is Desired.RUN

    def _may_start(self) -> bool:
        deployment = self.deployment
        others = (
            other for other in self.network.home.deployments.values() if other not in deployment.predecessors
        )
        unconfirmed = any(instance.cause == Cause.UNCONFIRMED for instance in deployment.rows.instances)
        return self.network.home.up and not unconfirmed and all(other.rows.ended for other in others)

    def _start_deployment(self, *chosen: Instance) -> None:
        if self._may_start():
            self.deployment.start(chosen)

    def _version(
        self,
        kept: dict[str, DesiredAllocation],
        names: set[str],
        flaw: Flaw | None = None,
        policy: UpdateSpec | None = None,
    ) -> dict[str, DesiredAllocation]:
        """Return a version with these allocations. All but the `kept` get a new image, and one of those the flaw."""
        self.images += 1
        network, version = self.network, {}
        for name in (name for name in NODES if name in names):
            desired = version[name] = wanted(
                name,
                image=kept[name].hash.partition(":")[2] if name in kept else str(self.images),
                redeploy=NODES[name] not in self.staying,
                pinned=NODES[name] in network.pins,
                policy=policy,
                migrates="migrate" in names,
                standbys=self.redundancy.get(NODES[name], 0),
                keeps_files=self.keeps_files,
            )
            # An allocation keeps its hash when it gets another order.
            if not desired.gap():
                network.single.discard(desired.hash)
            elif name not in kept:
                network.single.add(desired.hash)
        if flaw and (new := sorted(names - kept.keys())):
            network.flaws[version[network.chance.choice(new)].hash] = flaw
        return version


class AmidChanges(AnyOrder):
    """Disturbs only a deployment that changes, has standbys or has ended, which few examples would do by chance."""

    def may_disturb(self) -> bool:
        facts = self.deployment.rows
        return facts.status is Status.UPDATING or facts.ended or bool(facts.spares)


class AmidMoves(AmidChanges):
    """One deployment, which people move and to which machines give notice."""

    world = moves.WithData
    network: moves.WithData
    replace_the_deployment = None

    @precondition(lambda self: self.deployment.rows.update is None)
    @rule(to=st.none() | WHICH, pause_s=MOMENTS)
    def move(self, to: int | None, pause_s: float) -> None:
        if self._accepts_commands():
            self.deployment.move_to(None if to is None else list(self.network.nodes.values())[to])
        self._advance_time(pause_s)

    @rule(which=WHICH, pause_s=MOMENTS)
    def give_notice(self, which: int, pause_s: float) -> None:
        node = self._node(which)
        node.drained = node.notice = True
        self.deployment.wake()
        self._advance_time(pause_s)

    @invariant()
    def the_promises_of_moves_hold(self) -> None:
        self.network.nothing_is_lost()
        self._each_step(moves.the_source_goes_only_when_the_target_is_up)


class AmidEvictions(AmidMoves):
    """All containers are kept, and their machines are often taken back."""

    keeps_files = True

    def _version(self, *arguments):
        self.staying |= {"shop"}
        return super()._version(*arguments)

    @rule(which=WHICH, pause_s=PAUSES)
    def take_a_machine_back(self, which, pause_s):
        self.drain_a_node_or_end_its_guest_hours(which, guests=True, pause_s=pause_s)

    @invariant()
    def the_files_of_evicted_instances_stay(self):
        self._each_step(rules.check_eviction_keeps_files)


class AmidGpuFaults(AnyOrder):
    """Cards fail under running instances, of which some have kept containers."""

    keeps_files = True

    @rule(names=st.sets(NAMES, min_size=1), pause_s=PAUSES)
    def let_cards_fail(self, names, pause_s):
        for node, deployment, instance in list(self.network.executions()):
            if node.works and instance.name in names:
                deployment.worker.end(instance.key, AllocationStatus.FAILED, Cause.GPU_FAILED)
        self._advance_time(pause_s)


def _is_settled(facts: DeploymentFacts) -> bool:
    paused = facts.update is not None and facts.update.state in (UpdateState.PAUSED, UpdateState.HALTED)
    # A timeout and the longest pause before the next try may outlast QUIET_S.
    if any(part.state is PartState.REVERTING for part in facts.parts.values()):
        return False
    return facts.ended or paused or (facts.status is Status.RUNNING and not count_missing_standbys(facts))


def _log_step(step: Step) -> None:
    """Show a step if the example fails, and count its kinds for the statistics."""
    before, after = step.plan.facts.status, step.plan.expected.status
    role = "provider" if step.plan.facts.job else "orchestrator"
    for action in step.plan.actions:
        keys = [f"{instance.key}@{instance.machine.name}" for instance in getattr(action, "instances", ())]
        note(f"  {step.at:7.2f} {step.deployment}: {action} {keys or ''}")
        event(f"{role}: {action.verb}: {action.reason and action.reason.code}")
    if after is not before:
        note(f"  {step.at:7.2f} {step.deployment}: {after}")
        event(f"{role}: {before} -> {after}")


MACHINES = [AnyOrder, AmidChanges, AmidMoves, AmidEvictions, AmidGpuFaults]


def run_event_orders(machine: type[AnyOrder], count: int, random_seed: int) -> None:
    tried = settings(max_examples=count, stateful_step_count=20, suppress_health_check=list(HealthCheck))
    run_state_machine_as_test(seed(random_seed)(machine), settings=tried)


@pytest.mark.parametrize("machine", MACHINES)
def test_engine_invariants_hold_for_random_event_orders(machine: type[AnyOrder]) -> None:
    run_event_orders(machine, 20, 20261227)


@pytest.mark.release
@pytest.mark.timeout(1_800)
@pytest.mark.parametrize("machine", rotate(MACHINES, 2, others=pytest.mark.soak))
def test_search_finds_no_event_order_that_breaks_an_invariant(machine: type[AnyOrder]) -> None:
    run_event_orders(machine, get_search_length(1_000), get_search_seed())


def test_deployment_stops_running_when_all_instances_fail_after_a_failed_rollback() -> None:
    state = AnyOrder()
    state.submit(0, set(), None, set(), {}, ("mail",), Weather(), 45.0)
    state.network.chance.choice = min  # the flaws are those of cache and db
    state.stop_and_start_the_deployment(pause_s=45.0, again_s=None)
    state.replace_the_deployment(broken=True, pause_s=45.0)
    state.stop_and_start_the_deployment(pause_s=45.0, again_s=0.0)
    state.apply_a_version(set(NODES), ("cache",), Flaw.CRASHES, policy=None, canary=0, pause_s=45.0)
    state.let_programs_end(set(NODES), fails=True, pause_s=80.0)
    state.teardown()


def test_update_before_a_redeployed_database_starts_keeps_its_data() -> None:
    state, mild, rough = AmidMoves(), Weather(0.1, 0.2, 0.3), Weather(0.4, 0.3, 0.5)
    state.submit(44830, {"memory"}, None, {0, 1, 4}, {}, ("mail", "migrate"), mild, 80.0)
    state.make_healthy_and_wait()
    state.change_the_weather(weather=mild, pause_s=0.1)
    state.give_notice(which=5, pause_s=11.0)
    state.make_healthy_and_wait()
    state.apply_a_version({"api-2"}, (), None, policy=None, canary=0, pause_s=45.0)
    state.move(to=None, pause_s=11.0)
    state.give_notice(which=2, pause_s=7.0)
    state.change_the_weather(weather=rough, pause_s=0.1)
    state.change_the_weather(weather=rough, pause_s=80.0)
    state.move(to=5, pause_s=11.0)
    state.make_healthy_and_wait()
    state.give_notice(which=3, pause_s=11.0)
    state.give_notice(which=1, pause_s=45.0)
    state.change_the_weather(weather=mild, pause_s=5.0)
    state.make_healthy_and_wait()
    state.change_the_weather(weather=mild, pause_s=30.0)
    state.switch_a_machine_off(which=1, ends=True, pause_s=5.0)
    state.give_notice(which=5, pause_s=0.1)
    state.apply_a_version(
        set(NODES), ("mail", "cache"), Flaw.NEVER_HEALTHY, policy=None, canary=0, pause_s=1.0
    )
    state.teardown()
    assert not state.network.missed


def test_a_database_that_had_ended_before_a_move_does_not_start_on_its_former_machine() -> None:
    state = AmidMoves()
    state.submit(
        luck=1,
        staying=set(),
        pin=None,
        tight={0},
        redundancy={},
        pause_s=5.0,
        weather=Weather(lost=0.4, late=0.3, repeated=0.5),
        more=("api-1", "api-2", "api-3"),
    )
    state.make_healthy_and_wait()
    state.make_healthy_and_wait()
    state.make_healthy_and_wait()
    state.make_healthy_and_wait()
    state.make_healthy_and_wait()
    state.apply_a_version(
        canary=0,
        changed={"db", "migrate", "api-1", "api-2"},
        flaw=None,
        pause_s=80.0,
        policy=None,
        toggled=("mail", "cache"),
    )
    state.move(pause_s=2.0, to=None)
    state.drain_a_node_or_end_its_guest_hours(guests=True, pause_s=1.0, which=1)
    state.let_programs_end(fails=False, names=set(NODES), pause_s=0.1)
    state.stop_start_or_restart_an_allocation(name="web", pause_s=45.0, stop=False)
    state.apply_a_version(canary=0, changed={"mail", "web"}, flaw=None, pause_s=0.1, policy=None, toggled=())
    state.give_notice(pause_s=0.1, which=4)
    state.stop_start_or_restart_an_allocation(name="migrate", pause_s=1.0, stop=False)
    state.cut_a_machine_off(ends=False, pause_s=15.0, which=2)
    state.switch_a_machine_off(ends=False, pause_s=0.0, which=0)
    state.change_the_weather(pause_s=0.1, weather=Weather(lost=0.0, late=0.0, repeated=0.0))
    state.change_the_weather(pause_s=320.0, weather=Weather(lost=0.4, late=0.3, repeated=0.5))
    state.stop_start_or_restart_an_allocation(name="db", pause_s=5.0, stop=False)
    state.teardown()


def test_failed_rollback_keeps_working_replicas_of_a_restarted_deployment() -> None:
    state = AnyOrder()
    state.submit(
        luck=26,
        pause_s=320.0,
        more=("mail", "migrate"),
        redundancy={"shop": 1, "post": 1},
        pin=None,
        tight={0, 2},
        weather=Weather(lost=0.0, late=0.0, repeated=0.0),
        staying={"memory"},
    )
    state.make_healthy_and_wait()
    state.apply_a_version(
        canary=0,
        changed={"api-2", "migrate", "mail", "web", "cache"},
        flaw=Flaw.CRASHES,
        pause_s=45.0,
        policy=UpdateSpec(
            order="",
            parallelism=0,
            delay_ns=0,
            monitor_ns=20000000000,
            failure_action="continue",
            max_failure_ratio=0.0,
        ),
        toggled=("api-1", "api-2", "api-3"),
    )
    state.apply_a_version(
        canary=1, changed=set(NODES), flaw=None, pause_s=0.5, policy=None, toggled=("cache",)
    )
    state.apply_a_version(
        canary=1, changed=set(NODES), flaw=Flaw.CRASHES, pause_s=30.0, policy=None, toggled=("cache",)
    )
    state.crash_a_site(pause_s=30.0, which=0)
    state.make_healthy_and_wait()
    state.let_programs_end(fails=False, names={"cache", "api-3", "db", "api-1"}, pause_s=0.1)
    state.let_programs_end(fails=True, names={"db", "cache"}, pause_s=80.0)
    state.apply_a_version(
        canary=0,
        changed=set(NODES),
        flaw=None,
        pause_s=5.0,
        policy=UpdateSpec(
            order="stop-first",
            parallelism=1,
            delay_ns=10000000000,
            monitor_ns=0,
            failure_action="pause",
            max_failure_ratio=0.0,
        ),
        toggled=(),
    )
    state.stop_start_or_restart_an_allocation(name="api-2", pause_s=0.5, stop=True)
    state.apply_a_version(
        canary=0,
        changed=set(NODES),
        flaw=Flaw.NEVER_HEALTHY,
        pause_s=45.0,
        policy=UpdateSpec(
            order="start-first",
            parallelism=0,
            delay_ns=0,
            monitor_ns=20000000000,
            failure_action="rollback",
            max_failure_ratio=0.0,
        ),
        toggled=(),
    )
    state.let_programs_end(fails=False, names=set(NODES), pause_s=5.0)
    state.crash_a_site(pause_s=1.0, which=4)
    state.apply_a_version(
        canary=0,
        changed=set(NODES),
        flaw=Flaw.NEVER_HEALTHY,
        pause_s=45.0,
        policy=UpdateSpec(
            order="stop-first",
            parallelism=1,
            delay_ns=0,
            monitor_ns=20000000000,
            failure_action="continue",
            max_failure_ratio=0.4,
        ),
        toggled=("migrate",),
    )
    state.stop_start_or_restart_an_allocation(name="mail", pause_s=1.0, stop=True)
    state.let_programs_end(fails=True, names=set(NODES), pause_s=5.0)
    state.apply_a_version(
        canary=0,
        changed={"api-2", "migrate", "mail", "db", "web", "cache", "api-3", "api-1"},
        flaw=Flaw.NEVER_HEALTHY,
        pause_s=15.0,
        policy=None,
        toggled=("migrate",),
    )
    state.stop_start_or_restart_an_allocation(name="api-3", pause_s=45.0, stop=False)
    state.stop_start_or_restart_an_allocation(name="mail", pause_s=5.0, stop=True)
    state.teardown()


def test_next_replica_waits_until_an_abandoned_successor_has_stopped() -> None:
    state, mild = AmidMoves(), Weather(0.1, 0.2, 0.3)
    state.submit(0, {"memory", "post", "pool"}, None, set(), {"post": 1}, REPLICAS, mild, 5.0)
    for _ in range(9):
        state.make_healthy_and_wait()
    state.change_the_weather(pause_s=5.0, weather=Weather())
    for _ in range(3):
        state.make_healthy_and_wait()
    state.apply_a_version({"db", "migrate", "web"}, (), Flaw.TOO_LARGE, policy=None, canary=0, pause_s=5.0)
    state.apply_a_version(set(NODES), (), None, policy=None, canary=0, pause_s=5.0)
    state.change_the_weather(pause_s=5.0, weather=mild)
    state.give_notice(which=0, pause_s=0.1)
    state.stop_start_or_restart_an_allocation("api-1", stop=True, pause_s=5.0)
    state.the_promises_of_updates_hold()
    state.teardown()
