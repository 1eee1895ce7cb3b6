"""Previews the engine's plans for users, for an unsubmitted ensemble or a deployment. Writes nothing."""

from collections.abc import Iterable
from datetime import datetime, timedelta

from django.db import transaction

from capabilities.config.numbers import NUMBERS
from capabilities.rules.statements import PlainText
from deployments.engine.bidding import Bidder, build_machine_facts, build_won_round
from deployments.engine.facts import DeploymentFacts, RoundFailed, RoundWon
from deployments.engine.forecast import describe_pending_conditions, forecast_launch_actions
from deployments.engine.observe import load_deployment_facts, load_predecessor_facts
from deployments.engine.plan import Action
from deployments.engine.reconcile import reconcile
from deployments.engine.subjects import PartFacts
from deployments.ensemble.graph import compute_start_levels
from deployments.messages import NextStep, PlannedAction
from deployments.models import Deployment
from deployments.plans.plan import TrialRound
from deployments.rules.versions import build_desired_allocations
from node.peers.selectors.names import SiteNames


def preview_launch(trial: TrialRound, now: datetime) -> list[PlannedAction]:
    """Return what the engine would do with the deployment and the bids of a trial."""
    deployment = trial.deployment
    facts = DeploymentFacts(
        id=deployment.pk,
        version=build_desired_allocations(trial.ensemble),
        predecessors=load_predecessor_facts(deployment),
        changed_at=now,
        deadline_at=now + timedelta(seconds=NUMBERS.deployment_deadline_s),
        queue_wanted=deployment.queue_wanted,
        forbidden=PlainText(trial.forbidden) if trial.forbidden else None,
    )
    bids: RoundWon | RoundFailed = build_won_round(trial.providers)
    if trial.missing:
        bids = Bidder(deployment).assess_failed_round(facts, trial.ensemble, trial.missing, trial.lines, now)
    standbys = {
        name: [build_machine_facts(bid.node) for bid in standby_bids]
        for name, standby_bids in trial.standbys.items()
    }
    nodes = [
        *trial.providers.values(),
        *(bid.node for standby_bids in trial.standbys.values() for bid in standby_bids),
    ]
    names = SiteNames()
    sites = {
        site: PartFacts(site=site, name=names.name(site), heard_at=now)
        for site in {node.site for node in nodes} - {""}
    }
    return _serialize_actions(
        forecast_launch_actions(facts, bids, standbys, compute_start_levels(trial.ensemble), sites, now)
    )


def preview_next_step(deployment: Deployment, now: datetime) -> NextStep:
    """Return the actions of the engine's next step, and what it then waits for."""
    with transaction.atomic():  # `load_deployment_facts` locks the rows of lost nodes
        plan = reconcile(load_deployment_facts(deployment, now), now)
    return NextStep(
        actions=_serialize_actions(plan.actions),
        waits_for=list(describe_pending_conditions(plan.expected, now)),
    )


def _serialize_actions(actions: Iterable[Action]) -> list[PlannedAction]:
    return [
        PlannedAction(action=action.verb, subject=action.subject, reason=str(action.reason or ""))
        for action in actions
    ]
