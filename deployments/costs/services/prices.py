"""The sum for an hour of a deployment, and a person's limit."""

from collections import Counter
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from decimal import Decimal
from typing import Any

from capabilities.models import Identity, Team
from capabilities.rules.refusal import Reason, Refusal
from deployments.bids.rules.request import sum_node_resources, to_ledger_resources
from deployments.costs.rules.tariff import compute_contract_hour_price
from deployments.ensemble.model import Ensemble
from deployments.ensemble.standby import format_standby_name
from deployments.models import Bid, Contract, Deployment, PriceLimit
from deployments.models.allocation import SERVING_OR_SPARE
from deployments.plans.plan import PlacementPlan, plan_placement
from deployments.rules.consent import Machines
from deployments.submission.submitted_file import SubmittedFile
from deployments.versions.selectors import load_scaled_ensemble
from node.machines.services.hardware import usage_of
from node.models import Node
from node.profile.rules.money import FREE, HourlyTotal, InvalidSettingError, Money, Rates, parse_money_or_none
from node.profile.services import find_node_rates

NOT_PLACED = "no machine has capacity now, so nobody knows the price yet"
AGREE = 'send "Agreed": true to deploy it all the same'


@dataclass(frozen=True, slots=True)
class PriceConfirmation:
    """Whether a person wants to be asked before an ensemble is deployed, and the sentence that says why."""

    limit: Money | None = None
    total: HourlyTotal | None = None
    why: str = ""


def find_price_limit(identity: Identity) -> Money | None:
    """Return the amount above which a person wants to be asked; None if they never do.

    A guest account has not accepted any price by joining. So it is asked about all costs until it sets a limit.
    """
    if row := PriceLimit.objects.filter(identity=identity).first():
        return Money.parse({"amount": row.amount, "currency": row.currency})
    return Money(Decimal(0), "") if identity.is_guest_account and _has_priced_machine() else None


def _has_priced_machine() -> bool:
    rates = map(find_node_rates, Node.objects.filter(left_at=None).only("price"))
    return any(rate and rate.words != FREE for rate in rates)


def describe_price_limit(limit: Money) -> str:
    """Return why a person is asked, to follow the price."""
    return (
        f"your limit is {limit.words} an hour"
        if limit.amount
        else "you are asked before any work that costs money"
    )


def set_price_limit(identity: Identity, value: Mapping[str, str]) -> Money | None:
    """Set the amount above which a person wants to be asked; an empty one removes it."""
    if not value:
        PriceLimit.objects.filter(identity=identity).delete()
        return None
    try:
        limit = Money.parse(value)
    except InvalidSettingError as error:
        reason = Reason("price", str(error), "Limit", hint="write an amount with its currency, such as 1 EUR")
        raise Refusal("invalid_request", reason.message, hint=reason.hint, reasons=(reason,)) from None
    PriceLimit.objects.update_or_create(identity=identity, defaults=limit.document())
    return limit


def check_ensemble_price(
    owner: Identity,
    node: Node,
    ensemble: str | Mapping[str, Any] | SubmittedFile,
    *,
    machines: Machines = Machines.ANY,
    team: Team | None = None,
) -> PriceConfirmation:
    """Return what to ask before an ensemble is deployed. Without a limit nothing is planned, which costs no time."""
    if (limit := find_price_limit(owner)) is None:
        return PriceConfirmation()
    placement_plan = plan_placement(
        owner=owner, node=node, ensemble=ensemble, usage=usage_of(node), machines=machines, team=team
    )
    return check_plan_price(limit, placement_plan)


def check_plan_price(limit: Money | None, placement_plan: PlacementPlan, times: int = 1) -> PriceConfirmation:
    """Return what to ask a person with this limit about a plan."""
    if limit is None:
        return PriceConfirmation()
    reason, price = "", placement_plan.price.multiply(times)
    if price.is_above_limit(limit):
        costs = "it costs" if times == 1 else f"{times:,} tasks at once cost"
        reason = f"{costs} {price.words}; {describe_price_limit(limit)}"
    elif not placement_plan.placeable and placement_plan.would_queue:
        reason = f"{NOT_PLACED}; {describe_price_limit(limit)}"
    return PriceConfirmation(limit, price, reason)


def sum_hourly_price(deployment: Deployment) -> HourlyTotal:
    """Return the sum for an hour of the bids on which a deployment runs; nothing for a job of another site."""
    try:
        ensemble = load_scaled_ensemble(deployment)
    except ValueError:
        return HourlyTotal.from_prices(())  # its owner must still see it, to stop it
    return HourlyTotal.from_prices(load_hourly_prices(deployment, ensemble).values())


def load_hourly_prices(deployment: Deployment, ensemble: Ensemble) -> dict[str, Money | None]:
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
    kinds = {(name, number): spare for name, number, spare in placed} if any(bid[2] for bid in bids) else {}
    last, standbys = {}, Counter[str]()
    # The last bid counts, unless a standby of an earlier round has taken over.
    for name, number, sought, *terms in sorted(bids, key=lambda bid: bid[:2] in kinds):
        if kinds.get((name, number)):
            standbys[name] += 1
            if standbys[name] <= ensemble.nodes[name].redundancy:
                last[format_standby_name(name, standbys[name])] = (name, *terms)
        elif not sought or (name, number) in kinds:
            last[name] = (name, *terms)
    return {name: compute_node_price(ensemble, *terms) for name, terms in last.items()}


def compute_node_price(
    ensemble: Ensemble, name: str, offered: Any, rates: Any, contract: Any
) -> Money | None:
    """Return the price for an hour of a whole ensemble node, by a bid that may be for some of its allocations."""
    for row in Contract.objects.filter(pk=contract) if contract else ():
        parts = [
            to_ledger_resources(ensemble.allocations[allocation_name].resources)
            for allocation_name in ensemble.nodes[name].allocations
        ]
        return compute_contract_hour_price(row.paper.terms.payment_details, parts)
    with suppress(InvalidSettingError):
        if rates:
            return Rates.parse(rates).compute_hourly_price(sum_node_resources(ensemble.nodes[name], ensemble))
    return parse_money_or_none(offered)


def add_standby_prices(prices: Mapping[str, Money | None], ensemble: Ensemble) -> dict[str, Money | None]:
    """Return the prices with those of the standbys that have no bid yet. Each counts as much as its primary."""
    nodes = ensemble.nodes.values()
    guessed = {
        format_standby_name(node.name, n + 1): prices.get(node.name)
        for node in nodes
        for n in range(node.redundancy)
    }
    return guessed | dict(prices)
