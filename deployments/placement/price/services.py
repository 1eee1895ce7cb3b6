"""The sum for an hour of a deployment, and a person's limit."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from capabilities.models import Identity, Team
from capabilities.rules.refusal import Reason, Refusal
from deployments.billing.cost.rules.tariff import hour_under
from deployments.given import Given
from deployments.lifecycle.version.selectors import ensemble_now
from deployments.models import Bid, Contract, Deployment, PriceLimit
from deployments.models.allocation import SERVING_OR_SPARE
from deployments.placement.bids.rules.request import needed, needed_by_node
from deployments.placement.consent.rules import Machines
from deployments.placement.plan.services import Plan, plan
from deployments.spec.ensemble.model import Ensemble
from deployments.spec.ensemble.standby import standby_name
from node.capability.rules.money import HourlyTotal, InvalidSettingError, Money, Rates, parse_money_or_none
from node.machine.services.hardware import usage_of
from node.models import Node

NOT_PLACED = "no machine has room now, so nobody knows the price yet"
AGREE = 'send "Agreed": true to deploy it all the same'


@dataclass(frozen=True, slots=True)
class Question:
    """Whether a person wants to be asked before an ensemble is deployed, and the sentence that says why."""

    limit: Money | None = None
    total: HourlyTotal | None = None
    why: str = ""


def limit_of(identity: Identity) -> Money | None:
    """Return the amount above which a person wants to be asked; None if they never do."""
    row = PriceLimit.objects.filter(identity=identity).first()
    return Money.parse({"amount": row.amount, "currency": row.currency}) if row else None


def limit_set(identity: Identity, value: Mapping[str, str]) -> Money | None:
    """Set the amount above which a person wants to be asked; an empty one removes it."""
    if not value:
        PriceLimit.objects.filter(identity=identity).delete()
        return None
    try:
        limit = Money.parse(value)
    except InvalidSettingError as fault:
        reason = Reason("price", str(fault), "Limit", hint="write an amount with its currency, such as 1 EUR")
        raise Refusal("invalid_request", reason.message, hint=reason.hint, reasons=(reason,)) from None
    PriceLimit.objects.update_or_create(identity=identity, defaults=limit.document())
    return limit


def question_of(
    owner: Identity,
    node: Node,
    ensemble: str | Mapping[str, Any] | Given,
    *,
    machines: Machines = Machines.ANY,
    team: Team | None = None,
) -> Question:
    """Return what to ask before an ensemble is deployed. Without a limit nothing is planned, which costs no time."""
    if (limit := limit_of(owner)) is None:
        return Question()
    made = plan(owner=owner, node=node, ensemble=ensemble, usage=usage_of(node), machines=machines, team=team)
    return question_about(limit, made)


def question_about(limit: Money | None, made: Plan, times: int = 1) -> Question:
    """Return what to ask a person with this limit about a plan."""
    if limit is None:
        return Question()
    why, price = "", made.price.multiply(times)
    if price.is_above_limit(limit):
        costs = "it costs" if times == 1 else f"{times:,} tasks at once cost"
        why = f"{costs} {price.words}; your limit is {limit.words} an hour"
    elif not made.placeable and made.would_queue:
        why = f"{NOT_PLACED}; your limit is {limit.words} an hour"
    return Question(limit, price, why)


def total_of(deployment: Deployment) -> HourlyTotal:
    """Return the sum for an hour of the bids on which a deployment runs; nothing for a job of another site."""
    try:
        ensemble = ensemble_now(deployment)
    except ValueError:
        return HourlyTotal.from_prices(())  # its owner must still see it, to stop it
    return HourlyTotal.from_prices(prices_of(deployment, ensemble).values())


def prices_of(deployment: Deployment, ensemble: Ensemble) -> dict[str, Money | None]:
    """Return the price for an hour of each node of an ensemble that the deployment has placed, and of its standbys."""
    won = Bid.objects.filter(request__deployment=deployment, verdict=Bid.Verdict.WON)
    rows = won.filter(ensemble_node__in=list(ensemble.nodes)).order_by("request__round")
    bids = list(
        rows.values_list(
            "ensemble_node",
            "request__round",
            "request__standby",
            "bid__Terms__Price",
            "bid__Terms__Rates",
            "bid__Terms__Contract",
        )
    )
    placed = deployment.instances.filter(SERVING_OR_SPARE).values_list("ensemble_node", "round", "spare")
    kinds = {(name, number): spare for name, number, spare in placed} if any(one[2] for one in bids) else {}
    last, standbys = {}, Counter[str]()
    # The last bid counts, unless a standby of an earlier round has taken over.
    for name, number, sought, *terms in sorted(bids, key=lambda one: one[:2] in kinds):
        if kinds.get((name, number)):
            standbys[name] += 1
            if standbys[name] <= ensemble.nodes[name].redundancy:
                last[standby_name(name, standbys[name])] = (name, *terms)
        elif not sought or (name, number) in kinds:
            last[name] = (name, *terms)
    return {name: price_in(ensemble, *terms) for name, terms in last.items()}


def price_in(ensemble: Ensemble, name: str, offered: Any, rates: Any, contract: Any) -> Money | None:
    """Return the price for an hour of a whole ensemble node, by a bid that may be for some of its allocations."""
    for row in Contract.objects.filter(pk=contract) if contract else ():
        parts = [needed(ensemble.allocations[one].resources) for one in ensemble.nodes[name].allocations]
        return hour_under(row.paper.terms.payment_details, parts)
    with suppress(InvalidSettingError):
        if rates:
            return Rates.parse(rates).compute_hourly_price(needed_by_node(ensemble.nodes[name], ensemble))
    return parse_money_or_none(offered)


def with_standbys(prices: Mapping[str, Money | None], ensemble: Ensemble) -> dict[str, Money | None]:
    """Return the prices with those of the standbys that have no bid yet. Each counts as much as its primary."""
    nodes = ensemble.nodes.values()
    guessed = {
        standby_name(one.name, n + 1): prices.get(one.name) for one in nodes for n in range(one.redundancy)
    }
    return guessed | dict(prices)
