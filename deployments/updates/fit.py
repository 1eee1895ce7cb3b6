"""Previews where an update would place the changed allocations, and which would have downtime. Writes nothing."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from datetime import datetime

from django.db import transaction

from deployments.bids.services.predecessors import OutdatedInstances
from deployments.consent.selectors import resolve_deployment_sites
from deployments.engine.bidding import build_round_request, compute_instance_change, pin_to_machines
from deployments.engine.effects import predict_facts_after
from deployments.engine.facts import DeploymentFacts
from deployments.engine.observe import load_deployment_facts
from deployments.engine.rules import placement, retirement
from deployments.engine.subjects import UpdateFacts
from deployments.ensemble.model import Ensemble
from deployments.models import Deployment
from deployments.placement.choice import PricedBid
from deployments.placement.neighbours import Neighbours, PlacedInstance
from deployments.plans.plan import (
    choose_winning_bids,
    collect_preview_bids,
    list_sites_needing_consent,
    partition_allowed_bids,
)
from deployments.rules.consent import Stranger
from deployments.rules.reasons import ReasonLine
from deployments.rules.versions import build_desired_allocations
from node.machines.rules.hardware import UsageDocument
from node.machines.services.ledger import NOBODY_AHEAD


@dataclass(frozen=True, slots=True)
class UpdateFit:
    """The winning bid for each ensemble node with new instances, or the `reasons` why the update does not fit.

    `gaps` explains why running allocations would end before their successors start, in addition to
    `DesiredAllocation.gap`. `consent` lists the sites that would make it fit if the owner accepted them.
    """

    fits: bool = True
    reasons: tuple[ReasonLine, ...] = ()
    bids: Mapping[str, PricedBid] = field(default_factory=dict)
    gaps: Mapping[str, str] = field(default_factory=dict)
    consent: tuple[Stranger, ...] = ()


def preview_update_fit(
    deployment: Deployment, ensemble: Ensemble, usage: UsageDocument | None, now: datetime
) -> UpdateFit:
    """Return how an update of a running deployment would fit, based on non-binding bids."""
    with transaction.atomic():  # `load_deployment_facts` locks the rows of lost nodes
        running = load_deployment_facts(deployment, now)
    update = UpdateFacts(
        number=0, previous=0, other=running.version, round=running.round, patience_s=0, changed_at=now
    )
    facts = replace(running, version=build_desired_allocations(ensemble), update=update)
    for action in list(retirement.retire_superseded(facts, now)):
        facts = predict_facts_after(facts, action, now)
    fit = _try_placement(facts, deployment, ensemble, usage)
    if not fit.fits and placement.map_former_machines(facts):
        return _try_placement(
            replace(facts, update=replace(update, anywhere=True)), deployment, ensemble, usage
        )
    return fit


def _try_placement(
    facts: DeploymentFacts, deployment: Deployment, ensemble: Ensemble, usage: UsageDocument | None
) -> UpdateFit:
    if not facts.missing:
        return UpdateFit()
    nodes = facts.list_ensemble_nodes(facts.missing)
    homes = placement.map_required_machines(facts, nodes)
    pinned_ensemble = pin_to_machines(ensemble, facts.missing, homes)
    requested = build_round_request(facts, deployment, pinned_ensemble, nodes)
    allowed = resolve_deployment_sites(deployment, ensemble)
    offered, lines = collect_preview_bids(
        requested, usage, owner=deployment.owner, ahead=NOBODY_AHEAD, own_only=allowed.own_only
    )
    priced, barred = partition_allowed_bids(allowed, offered)
    unchanged = deployment.allocations.filter(ensemble_node__in=ensemble.nodes.keys() - set(nodes))
    others = {row.ensemble_node: row.node for row in unchanged.select_related("node").defer("spec")}
    bids, obstacles = choose_winning_bids(pinned_ensemble, nodes, priced, others)
    if obstacles is not None:
        consent: tuple[Stranger, ...] = ()
        if barred:
            consent = tuple(list_sites_needing_consent(pinned_ensemble, nodes, offered, others, allowed))
        return UpdateFit(fits=False, reasons=(*barred, *obstacles, *lines), consent=consent)
    downtime_reasons = dict(_iter_downtime_reasons(facts, deployment, pinned_ensemble, bids))
    return UpdateFit(bids=bids, gaps=downtime_reasons)


def _iter_downtime_reasons(
    facts: DeploymentFacts, deployment: Deployment, pinned_ensemble: Ensemble, bids: Mapping[str, PricedBid]
) -> Iterator[tuple[str, str]]:
    """Yield each allocation that would block a new instance on a winning machine, with the reason."""
    # Instances of an earlier update that do not serve yet will have been retired by then.
    serving = {instance.key for instance in facts.current.values() if not instance.new}
    neighbours = Neighbours(
        deployment, facts.version, OutdatedInstances(compute_instance_change(facts).outdated & serving)
    )
    terms_by_machine = {winner.node.pk: winner.terms for winner in bids.values()}
    for machine, terms in terms_by_machine.items():
        new = [
            PlacedInstance.from_spec(name, machine, pinned_ensemble, node, name)
            for node, bid in bids.items()
            if bid.node.pk == machine
            for name in pinned_ensemble.nodes[node].allocations
        ]
        for blockers, reason in neighbours.predict_blockers(new, terms.free):
            yield from ((name, reason) for name in blockers)
