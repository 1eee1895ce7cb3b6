"""What standbys promise. That none runs beside its primary is rule 1."""

from bench.sim.sites.orchestrator import Orchestrated
from bench.sim.sites.world import Flaw
from deployments.engine.plan import ActivateStandby, RequestBids
from deployments.rules.failures import Cause
from deployments.rules.states import Desired, Status
from tests.unit.deployments.engine.any_order.network import Network, Step


def a_standby_never_runs_before_activation(step: Step) -> None:
    for instance in step.plan.expected.spares:
        assert instance.desired is not Desired.RUN, f"{instance.key} is told to run"
        assert not instance.begun, f"{instance.key} has begun"


def standbys_replace_only_displaced_primaries(step: Step) -> None:
    """A standby has no data, so it takes over nothing that has just failed, or that an update has stopped."""
    facts = step.plan.facts
    for action in (action for action in step.plan.actions if isinstance(action, ActivateStandby)):
        there = [
            instance for instance in step.plan.expected.instances if instance.node == action.instances[0].node
        ]
        lost = any(instance.cause == Cause.NODE_LOST for instance in there if not instance.spare)
        over = facts.update is None or step.plan.expected.update is None  # it may end in this step
        assert lost or (over and facts.bidding is not None), str(action)
        assert (
            all(facts.version[instance.name].hash == instance.hash for instance in action.instances)
            or facts.update
        )


def a_lost_primary_asks_for_no_bids_while_a_standby_is_ready(step: Step) -> None:
    facts = step.plan.expected
    for action in (
        action for action in step.plan.actions if isinstance(action, RequestBids) and not action.standby
    ):
        for node in set(facts.list_ensemble_nodes(action.names)) - {
            instance.node for instance in facts.primaries.active
        }:
            before = (
                instance
                for instance in facts.current.values()
                if instance.node == node and instance.name in action.names
            )
            spares = (
                instance
                for instance in facts.spares
                if instance.node == node and not facts.is_unreachable(instance)
            )
            if facts.update is None and any(instance.cause == Cause.NODE_LOST for instance in before):
                assert not any(map(facts.is_prepared, spares)), f"the standby of {node} is passed over"


def all_needed_standbys_exist(network: Network, deployment: Orchestrated) -> None:
    """At rest, each ensemble node that runs has its standbys: at the wanted version, and each on another machine."""
    facts = deployment.observe()
    if facts.status is not Status.RUNNING or Flaw.NO_IMAGE in _flaws(network, deployment):
        return
    for name, wanted in facts.version.items():
        spares = [instance for instance in facts.spares if instance.name == name and instance.live]
        primaries = {
            instance.machine.id for instance in facts.primaries.active if instance.node == wanted.node
        }
        if Flaw.TOO_LARGE not in _flaws(network, deployment):
            assert len(spares) == (wanted.standbys if primaries else 0), f"{name} has {len(spares)} standbys"
        assert len({instance.machine.id for instance in spares} - primaries) == len(spares)
        assert all(instance.prepared and instance.hash == wanted.hash for instance in spares)


def _flaws(network: Network, deployment: Orchestrated) -> set[Flaw | None]:
    return {network.flaws.get(desired.hash) for desired in deployment.rows.version.values()}


CHECKS = (
    a_standby_never_runs_before_activation,
    standbys_replace_only_displaced_primaries,
    a_lost_primary_asks_for_no_bids_while_a_standby_is_ready,
)
