"""The engine's plans for people: for an ensemble that is not submitted, and for a deployment. Writes nothing."""

from __future__ import annotations

from collections.abc import Iterable
from datetime import datetime, timedelta

from django.db import transaction

from capabilities.config.numbers import NUMBERS
from deployments.engine.bidding import Bidder, machine_of, won_by
from deployments.engine.facts import Facts, Unplaced, Won
from deployments.engine.forecast import forecast, waits_for
from deployments.engine.observe import observe, predecessors_of
from deployments.engine.plan import Action
from deployments.engine.reconcile import reconcile
from deployments.engine.subjects import Part
from deployments.messages import NextStep, PlannedAction
from deployments.models import Deployment
from deployments.placement.bids.services.rounds import changes_parts
from deployments.placement.plan.services import Trial
from deployments.rules.versions import outline
from deployments.spec.ensemble import levels
from node.peers.selectors.names import SiteNames


def launch_of(trial: Trial, now: datetime) -> list[PlannedAction]:
    """Return what the engine would do with the deployment and the bids of a trial."""
    deployment = trial.deployment
    facts = Facts(
        id=deployment.pk,
        version=outline(trial.ensemble),
        predecessors=predecessors_of(deployment),
        changed_at=now,
        begun_at=now,
        deadline_at=now + timedelta(seconds=NUMBERS.deployment_deadline_s),
        queue_wanted=deployment.queue_wanted,
        forbidden=trial.forbidden,
    )
    bids: Won | Unplaced = won_by(trial.providers)
    if trial.missing:
        bids = Bidder(deployment).unplaced(facts, trial.ensemble, trial.missing, trial.lines, now)
    standbys = {name: [machine_of(one.node) for one in found] for name, found in trial.standbys.items()}
    nodes = [*trial.providers.values(), *(one.node for found in trial.standbys.values() for one in found)]
    names = SiteNames()
    sites = {
        site: Part(site=site, name=names.name(site), whole=not changes_parts(site), heard_at=now)
        for site in {node.site for node in nodes} - {""}
    }
    return _shown(forecast(facts, bids, standbys, levels(trial.ensemble), sites, now))


def next_step_of(deployment: Deployment, now: datetime) -> NextStep:
    """Return the actions of the engine's next step, and what it then waits for."""
    with transaction.atomic():  # `observe` locks the rows of lost nodes
        plan = reconcile(observe(deployment, now), now)
    return NextStep(actions=_shown(plan.actions), waits_for=list(waits_for(plan.expected, now)))


def _shown(actions: Iterable[Action]) -> list[PlannedAction]:
    return [PlannedAction(action=one.verb, subject=one.subject, reason=one.reason) for one in actions]
