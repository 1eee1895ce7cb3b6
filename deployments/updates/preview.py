"""The outlook of a change: whether it fits, where there will be a gap, and its price. Stores nothing."""

from collections.abc import Mapping
from dataclasses import dataclass

from django.utils import timezone

from capabilities.models import Identity
from deployments.bids.services.bidding import compute_demand
from deployments.bids.services.predecessors import list_pending_predecessors
from deployments.costs.services.prices import (
    add_standby_prices,
    check_plan_price,
    compute_node_price,
    find_price_limit,
    load_hourly_prices,
    sum_hourly_price,
)
from deployments.ensemble.model import Ensemble
from deployments.ensemble.replica_expansion import apply_replica_counts
from deployments.plans.plan import plan_placement
from deployments.quotas.services import list_quota_violations
from deployments.rules import states
from deployments.rules.consent import Machines, Stranger
from deployments.rules.reasons import ReasonLine, build_reason_line
from deployments.submission import gate
from deployments.submission.submitted_file import SubmittedFile
from deployments.updates.fit import preview_update_fit
from deployments.updates.rules.difference import Difference, add_downtime_reasons, diff_ensembles
from deployments.updates.services import VersionChange
from deployments.versions.selectors import load_version_ensemble
from deployments.volumes.homes import list_mounted_volume_names
from node.machines.services.hardware import usage_of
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
    question = (
        f"it costs {after.words}; your limit is {limit.words} an hour" if limit and needs_approval else ""
    )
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
