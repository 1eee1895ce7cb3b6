"""What standbys promise. That none runs beside its primary is rule 1."""

from __future__ import annotations

from bench.sim.sites.orchestrator import Orchestrated
from bench.sim.sites.world import Flaw
from deployments.engine.plan import ActivateStandby, RequestBids
from deployments.rules.failures import Cause
from deployments.rules.states import Desired, Status
from tests.unit.deployments.engine.any_order.network import Network, Step


def a_standby_never_runs_before_it_is_called_up(step: Step) -> None:
    for one in step.plan.expected.spares:
        assert one.desired is not Desired.RUN, f"{one.key} is told to run"
        assert not one.begun, f"{one.key} has begun"


def only_what_has_lost_its_place_is_taken_over(step: Step) -> None:
    """A standby has no data, so it takes over nothing that has just failed, or that an update has stopped."""
    facts = step.plan.facts
    for action in (one for one in step.plan.actions if isinstance(one, ActivateStandby)):
        there = [one for one in step.plan.expected.instances if one.node == action.instances[0].node]
        lost = any(one.cause == Cause.NODE_LOST for one in there if not one.spare)
        over = facts.update is None or step.plan.expected.update is None  # it may end in this step
        assert lost or (over and facts.bidding is not None), str(action)
        assert all(facts.version[one.name].hash == one.hash for one in action.instances) or facts.update


def a_lost_primary_asks_for_no_bids_while_a_standby_is_ready(step: Step) -> None:
    facts = step.plan.expected
    for action in (one for one in step.plan.actions if isinstance(one, RequestBids) and not one.standby):
        for node in set(facts.list_ensemble_nodes(action.names)) - {
            one.node for one in facts.primaries.active
        }:
            before = (one for one in facts.current.values() if one.node == node and one.name in action.names)
            spares = (one for one in facts.spares if one.node == node and not facts.is_unreachable(one))
            if facts.update is None and any(one.cause == Cause.NODE_LOST for one in before):
                assert not any(map(facts.is_prepared, spares)), f"the standby of {node} is passed over"


def standbys_are_as_many_as_can_be(network: Network, deployment: Orchestrated) -> None:
    """At rest, each ensemble node that runs has its standbys: at the wanted version, and each on another machine."""
    facts = deployment.observe()
    if facts.status is not Status.RUNNING or Flaw.NO_IMAGE in _flaws(network, deployment):
        return
    for name, wanted in facts.version.items():
        spares = [one for one in facts.spares if one.name == name and one.live]
        primaries = {one.machine.id for one in facts.primaries.active if one.node == wanted.node}
        if Flaw.TOO_LARGE not in _flaws(network, deployment):
            assert len(spares) == (wanted.standbys if primaries else 0), f"{name} has {len(spares)} standbys"
        assert len({one.machine.id for one in spares} - primaries) == len(spares)
        assert all(
            one.prepared and one.hash == wanted.hash and not facts.is_on_legacy_site(one) for one in spares
        )


def _flaws(network: Network, deployment: Orchestrated) -> set[Flaw | None]:
    return {network.flaws.get(one.hash) for one in deployment.rows.version.values()}


CHECKS = (
    a_standby_never_runs_before_it_is_called_up,
    only_what_has_lost_its_place_is_taken_over,
    a_lost_primary_asks_for_no_bids_while_a_standby_is_ready,
)
