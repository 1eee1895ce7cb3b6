"""The outlook of a change: whether and where it fits, where there will be a gap, and its price. Stores nothing."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from datetime import datetime

from django.db import transaction
from django.utils import timezone

from capabilities.models import Identity
from deployments.bids.services.bidding import compute_demand
from deployments.bids.services.predecessors import OutdatedInstances, list_pending_predecessors
from deployments.consent.selectors import resolve_deployment_sites
from deployments.costs.services.prices import (
    add_standby_prices,
    check_plan_price,
    compute_node_price,
    describe_price_limit,
    find_price_limit,
    load_hourly_prices,
    sum_hourly_price,
)
from deployments.engine.bidding import build_round_request, compute_instance_change, pin_to_machines
from deployments.engine.effects import predict_facts_after
from deployments.engine.facts import DeploymentFacts
from deployments.engine.observe import load_deployment_facts
from deployments.engine.rules import placement, retirement
from deployments.engine.subjects import UpdateFacts
from deployments.ensemble.model import Ensemble
from deployments.ensemble.replica_expansion import apply_replica_counts
from deployments.models import Deployment
from deployments.placement.choice import PricedBid
from deployments.placement.commit import Neighbours, PlacedInstance
from deployments.plans.plan import (
    choose_winning_bids,
    collect_preview_bids,
    list_sites_needing_consent,
    partition_allowed_bids,
    plan_placement,
)
from deployments.quotas.services import list_quota_violations
from deployments.rules import states
from deployments.rules.consent import Machines, Stranger
from deployments.rules.reasons import ReasonLine, build_reason_line
from deployments.rules.versions import build_desired_allocations
from deployments.submission import gate
from deployments.submission.submitted_file import SubmittedFile
from deployments.updates.rules.difference import Difference, add_downtime_reasons, diff_ensembles
from deployments.updates.services import VersionChange
from deployments.versions.selectors import load_version_ensemble
from deployments.volumes.homes import list_mounted_volume_names
from node.machines.rules.hardware import UsageDocument
from node.machines.services.hardware import usage_of
from node.machines.services.ledger import NOBODY_AHEAD
from node.models import Node
from node.pages.rules.formats import format_count
from node.profile.rules.money import HourlyTotal, parse_money_or_none


@dataclass(frozen=True, slots=True)
class ChangePreview:
    """A difference with its gaps, and with the reasons why it does not fit. `ask` says why its author has to agree.

    `lent` says that a machine of another site takes part. Only those cost this site's people money.
    """

    difference: Difference
    fits: bool = True
    reasons: tuple[ReasonLine, ...] = ()
    price_before: HourlyTotal = HourlyTotal()
    price_after: HourlyTotal = HourlyTotal()
    ask: str = ""
    consent: tuple[Stranger, ...] = ()
    lent: bool = False


def preview_first_version(
    owner: Identity, node: Node, submitted: SubmittedFile, name: str, machines: Machines
) -> ChangePreview:
    """Return the outlook of an ensemble that would be a new deployment."""
    placement_plan = plan_placement(
        owner=owner, node=node, ensemble=submitted, usage=usage_of(node), name=name, machines=machines
    )
    diff = Difference(diff_ensembles(Ensemble(), placement_plan.trial.ensemble).allocations)
    question = check_plan_price(find_price_limit(owner), placement_plan).why
    consent, lent = (
        tuple(placement_plan.consent),
        any(placement["site"] for placement in placement_plan.placements),
    )
    return ChangePreview(
        diff,
        placement_plan.placeable,
        tuple(placement_plan.reasons),
        HourlyTotal(),
        placement_plan.price,
        question,
        consent,
        lent,
    )


def preview_change(change: VersionChange) -> ChangePreview:
    """Return the outlook of a change. It asks for bids, which bind nobody."""
    deployment, diff = change.deployment, change.difference
    ensemble = apply_replica_counts(change.ensemble, deployment.copies)
    ended, before = deployment.status in states.TERMINAL, sum_hourly_price(deployment)
    lent = deployment.allocations.filter(node__site__gt="").exists()
    if not (diff or ended):
        return ChangePreview(diff, price_before=before, price_after=before, lent=lent)
    running = deployment.running_at is not None and not ended
    prices = load_hourly_prices(deployment, ensemble)
    reasons = [
        build_reason_line(reason, peer=deployment.orchestrator.name)
        for reason in list_quota_violations(
            deployment.owner,
            compute_demand(ensemble),
            without=deployment.pk,
            predecessors=list_pending_predecessors(deployment),
            running_time_s=ensemble.max_runtime_s or None,
        )
    ]
    fits = not reasons
    gaps: Mapping[str, str] = {}
    consent: tuple[Stranger, ...] = ()
    if fits and running:
        fit = preview_update_fit(deployment, ensemble, usage_of(deployment.orchestrator), timezone.now())
        fits, reasons, gaps, consent = fit.fits, list(fit.reasons), fit.gaps, fit.consent
        prices |= {
            name: compute_node_price(ensemble, name, bid.terms.price, bid.terms.rates, bid.terms.contract)
            for name, bid in fit.bids.items()
        }
        lent |= any(bid.node.site for bid in fit.bids.values())
    elif fits:
        placement_plan = gate.AdmissionRequest.from_deployment(deployment, ensemble).plan_placement()
        fits, reasons, consent = (
            placement_plan.placeable and not placement_plan.consent,
            placement_plan.reasons,
            tuple(placement_plan.consent),
        )
        prices |= {
            placement["subject"]: parse_money_or_none(placement["price"])
            for placement in placement_plan.placements
        }
        lent |= any(placement["site"] for placement in placement_plan.placements)
    after = HourlyTotal.from_prices(add_standby_prices(prices, ensemble).values()) if fits else HourlyTotal()
    limit = find_price_limit(change.author)
    needs_approval = limit is not None and after.is_above_limit(limit) and (ended or after.exceeds(before))
    question = f"it costs {after.words}; {describe_price_limit(limit)}" if limit and needs_approval else ""
    diff = add_downtime_reasons(diff, change.ensemble, gaps) if running else diff
    return ChangePreview(diff, fits, tuple(reasons), before, after, question, consent, lent)


def require_change_price_approval(change: VersionChange, *, agreed: bool) -> None:
    """Raise Refusal if the price rises above a limit. Its author can agree to their own, but not to the owner's."""

    def compute_quote() -> gate.PriceQuote:
        preview = preview_change(change)
        return gate.PriceQuote(preview.price_after if preview.fits else None, preview.ask)

    gate.require_price_approval(
        gate.AdmissionRequest.from_deployment(change.deployment, change.ensemble),
        change.author,
        agreed=agreed,
        compute_quote=compute_quote,
    )


def describe_what_stays(change: VersionChange) -> list[str]:
    """Return in words what a change keeps beside its allocations."""
    deployment = change.deployment
    old, new = (
        {name for node in ensemble.nodes for name in list_mounted_volume_names(ensemble, node)}
        for ensemble in (load_version_ensemble(deployment.version_id), change.ensemble)
    )
    descriptions = [f"the id {deployment.pk[:8]}, its web addresses, logs and timeline"]
    if deployment.team_id or deployment.with_people:
        descriptions.append("with whom it is shared")
    if kept := sorted(old & new):
        descriptions.append(f"{format_count(len(kept), 'volume')}: {', '.join(kept)}")
    descriptions += (f"the volume {name}, which is no longer mounted" for name in sorted(old - new))
    return descriptions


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
