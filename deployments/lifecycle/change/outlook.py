"""The outlook of a change: whether it fits, where there will be a gap, and its price. Stores nothing."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from django.utils import timezone

from capabilities.models import Identity
from deployments import gate
from deployments.engine.fitting import fit_of
from deployments.given import Given
from deployments.lifecycle.change.rules.difference import Difference, difference, with_gaps
from deployments.lifecycle.change.services import Change
from deployments.lifecycle.version.selectors import ensemble_in
from deployments.placement.bids.services.bidding import demand_of
from deployments.placement.bids.services.predecessors import replaced_by
from deployments.placement.consent.rules import Machines, Stranger
from deployments.placement.plan.services import plan
from deployments.placement.price.services import (
    limit_of,
    price_in,
    prices_of,
    question_about,
    total_of,
    with_standbys,
)
from deployments.placement.quota.services import quota_reasons
from deployments.rules import states
from deployments.rules.reasons import Line, line
from deployments.spec.ensemble.copies import with_copies
from deployments.spec.ensemble.model import Ensemble
from deployments.storage.volume.places import names_mounted
from node.capability.rules.money import HourlyTotal, parse_money_or_none
from node.machine.services.hardware import usage_of
from node.models import Node
from node.pages.rules.formats import format_count


@dataclass(frozen=True, slots=True)
class Outlook:
    """A difference with its gaps, and with the reasons why it does not fit. `ask` says why its author has to agree.

    `lent` says that a machine of another site takes part. Only those cost this site's people money.
    """

    difference: Difference
    fits: bool = True
    reasons: tuple[Line, ...] = ()
    price_before: HourlyTotal = HourlyTotal()
    price_after: HourlyTotal = HourlyTotal()
    ask: str = ""
    consent: tuple[Stranger, ...] = ()
    lent: bool = False


def outlook_of_first(owner: Identity, node: Node, given: Given, name: str, machines: Machines) -> Outlook:
    """Return the outlook of an ensemble that would be a new deployment."""
    made = plan(owner=owner, node=node, ensemble=given, usage=usage_of(node), name=name, machines=machines)
    found = Difference(difference(Ensemble(), made.trial.ensemble).allocations)
    ask = question_about(limit_of(owner), made).why
    consent, lent = tuple(made.consent), any(one["site"] for one in made.placements)
    return Outlook(found, made.placeable, tuple(made.reasons), HourlyTotal(), made.price, ask, consent, lent)


def outlook_of(change: Change) -> Outlook:
    """Return the outlook of a change. It asks for bids, which bind nobody."""
    deployment, found = change.deployment, change.difference
    ensemble = with_copies(change.ensemble, deployment.copies)
    ended, before = deployment.status in states.TERMINAL, total_of(deployment)
    lent = deployment.allocations.filter(node__site__gt="").exists()
    if not (found or ended):
        return Outlook(found, price_before=before, price_after=before, lent=lent)
    running = deployment.running_at is not None and not ended
    prices = prices_of(deployment, ensemble)
    reasons = [
        line(one, peer=deployment.orchestrator.name)
        for one in quota_reasons(
            deployment.owner,
            demand_of(ensemble),
            without=deployment.pk,
            predecessors=replaced_by(deployment),
            running_time_s=ensemble.max_runtime_s or None,
        )
    ]
    fits = not reasons
    gaps: Mapping[str, str] = {}
    consent: tuple[Stranger, ...] = ()
    if fits and running:
        fit = fit_of(deployment, ensemble, usage_of(deployment.orchestrator), timezone.now())
        fits, reasons, gaps, consent = fit.fits, list(fit.reasons), fit.gaps, fit.consent
        prices |= {
            name: price_in(ensemble, name, bid.terms.price, bid.terms.rates, bid.terms.contract)
            for name, bid in fit.bids.items()
        }
        lent |= any(bid.node.site for bid in fit.bids.values())
    elif fits:
        made = gate.Work.of(deployment, ensemble).planned()
        fits, reasons, consent = made.placeable and not made.consent, made.reasons, tuple(made.consent)
        prices |= {one["subject"]: parse_money_or_none(one["price"]) for one in made.placements}
        lent |= any(one["site"] for one in made.placements)
    after = HourlyTotal.from_prices(with_standbys(prices, ensemble).values()) if fits else HourlyTotal()
    limit = limit_of(change.author)
    asks = limit is not None and after.is_above_limit(limit) and (ended or after.exceeds(before))
    ask = f"it costs {after.words}; your limit is {limit.words} an hour" if limit and asks else ""
    found = with_gaps(found, change.ensemble, gaps) if running else found
    return Outlook(found, fits, tuple(reasons), before, after, ask, consent, lent)


def demand_price_agreed(change: Change, *, agreed: bool) -> None:
    """Raise Refusal if the price rises above a limit. Its author can agree to their own, but not to the owner's."""

    def quoted() -> gate.Quote:
        found = outlook_of(change)
        return gate.Quote(found.price_after if found.fits else None, found.ask)

    gate.ask_price(
        gate.Work.of(change.deployment, change.ensemble), change.author, agreed=agreed, quoted=quoted
    )


def what_stays(change: Change) -> list[str]:
    """Return in words what a change keeps beside its allocations."""
    deployment = change.deployment
    old, new = (
        {name for node in one.nodes for name in names_mounted(one, node)}
        for one in (ensemble_in(deployment.version_id), change.ensemble)
    )
    found = [f"the id {deployment.pk[:8]}, its web addresses, logs and timeline"]
    if deployment.team_id or deployment.with_people:
        found.append("with whom it is shared")
    if kept := sorted(old & new):
        found.append(f"{format_count(len(kept), 'volume')}: {', '.join(kept)}")
    found += (f"the volume {name}, which is no longer mounted" for name in sorted(old - new))
    return found
