"""Behaviors that show the costs of a month, set budgets, and deal with the price of a deployment."""

from typing import Any, Final

from pydantic import Field

from capabilities.models import Identity, Team
from capabilities.people.services import resolve_identity
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Reason, Refusal, not_found
from deployments.costs import selectors
from deployments.costs.messages import (
    BudgetList,
    BudgetRequest,
    BudgetUse,
    CostLine,
    CostsRequest,
    CostsResponse,
    Figures,
    MoneyAmount,
    NamesRequest,
    SiteCosts,
)
from deployments.costs.rules.lines import format_anonymous_person
from deployments.costs.rules.spans import format_month, parse_month
from deployments.costs.selectors import BillingSiteNames, require_known_site, resolve_site_did
from deployments.costs.services import budgets
from deployments.costs.services.prices import check_ensemble_price, find_price_limit, set_price_limit
from deployments.rules.consent import Machines
from deployments.submission.submitted_file import parse_submitted_file
from node.actors.registry import Call, behavior
from node.actors.rules.message import Empty, Message
from node.actors.rules.phrases import ConditionalPhrase
from node.actors.rules.shapes import Shaped
from node.models import Peer
from node.profile.rules.money import InvalidSettingError, Money, TotalDocument

LIST: Final = "/dms/node/cost/list"
NAMES: Final = "/dms/node/cost/names"
BUDGETS: Final = "/dms/node/cost/budget/list"
BUDGET_SET: Final = "/dms/node/cost/budget/set"

LIMIT_DESCRIPTION = (
    'The amount for an hour above which you are asked: {"amount": "1", "currency": "EUR"}; empty: never.'
)


@behavior(LIST, request=CostsRequest, response=CostsResponse)
def cost_list(call: Call, request: CostsRequest) -> CostsResponse:
    """Return the hours and the money that were given to other sites and taken from them in a month."""
    month, names = parse_month(request.month, call.now), BillingSiteNames()
    # A guest account has costs only with this site, and must not learn which names exist here.
    site = "" if call.invoker.is_guest_account else resolve_site_did(request.site)
    period = selectors.clip_span_to_now(month, call.now)
    shares = selectors.iter_visible_cost_shares(call.invoker, site, period, request.by)
    lines, total = selectors.select_largest_shares(shares, request.offset + request.limit)
    sites = [
        SiteCosts(
            did=account.site,
            name=names.name(account.site),
            given=Figures.from_rounded_sum(account.given),
            taken=Figures.from_rounded_sum(account.taken),
            balance=MoneyAmount.from_amounts(account.balance),
            signed=not account.unsigned,
        )
        for account in selectors.list_site_accounts(call.invoker, month, call.now, site)
    ]
    return CostsResponse(
        month=format_month(month),
        whole=selectors.can_see_site_costs(call.invoker),
        sites=sorted(sites, key=lambda site_costs: site_costs.name),
        lines=[build_cost_line(share, names) for share in lines[request.offset :]],
        total=total,
    )


def build_cost_line(share: selectors.CostShare, names: BillingSiteNames) -> CostLine:
    """Return a share for an answer. A person whose site tells no names is called by their key."""
    return CostLine(
        site=names.name(share.site),
        given=share.given,
        id=share.id,
        name=share.name or format_anonymous_person(share.id),
        seconds=share.sum.seconds,
        amounts=MoneyAmount.from_amounts(share.sum.exact),
    )


@behavior(
    NAMES,
    request=NamesRequest,
    response=Empty,
    changes=True,
    audit=ConditionalPhrase(
        "Tell", True, "tell {Site:site} the names of people", "keep the names of people from {Site:site}"
    ),
)
def cost_names(call: Call, request: NamesRequest) -> Empty:
    """Choose whether a provider is told the names of the people of this site whose work it runs."""
    Peer.objects.filter(pk=require_known_site(request.site).pk).update(gets_names=request.tell)
    return Empty()


@behavior(BUDGETS, request=Empty, response=BudgetList)
def budget_list(call: Call, request: Empty) -> BudgetList:
    """List your budgets and those of your teams, with what is spent this month. An operator sees all."""
    return BudgetList(
        budgets=[
            BudgetUse(
                holder=usage.holder,
                team=usage.budget.team is not None,
                limit=MoneyAmount(**usage.limit.document()),
                spent=MoneyAmount(**usage.spent.document()),
                percent=usage.percent,
            )
            for usage in budgets.list_visible_budget_usage(call.invoker, call.now)
        ]
    )


@behavior(
    BUDGET_SET,
    request=BudgetRequest,
    response=BudgetList,
    changes=True,
    audit="set the budget of {For} to [{Amount}|no limit]",
)
def budget_set(call: Call, request: BudgetRequest) -> BudgetList:
    """Limit what a person or a team may spend on other sites each month."""
    try:
        limit = Money.parse(request.limit.upper()) if request.limit.strip() else None
        if limit is not None and not limit.currency:
            raise InvalidSettingError("a budget needs a currency")
    except InvalidSettingError as error:
        reason = Reason(
            "budget", str(error), "Amount", hint="write an amount with its currency, such as 200 EUR"
        )
        raise Refusal("invalid_request", reason.message, hint=reason.hint, reasons=(reason,)) from None
    budgets.set_budget(_resolve_budget_holder(request.holder), limit)
    return budget_list(call, Empty())


def _resolve_budget_holder(name: str) -> Identity | Team:
    organisation, slash, team = name.partition("/")
    if not slash:
        return resolve_identity(
            name, f"give an account's name, or ORGANISATION/TEAM; {DMS} people list shows the names"
        )
    # An operator need not be a member.
    if team_row := Team.objects.filter(organisation__name=organisation, name=team).first():
        return team_row
    raise not_found("team", name)


class PriceRequest(Message):
    """An ensemble that the caller may deploy."""

    ensemble: str | dict[str, Any] = Field(alias="Ensemble", description="As in `/dms/node/deployment/new`.")
    machines: Machines | None = Field(None, alias="Machines", description="As in `/dms/node/deployment/new`.")
    on: str = Field("", alias="On", max_length=200, description="As in `/dms/node/deployment/new`.")


class PriceLimitRequest(Message):
    """The caller's limit."""

    limit: dict[str, str] = Field(alias="Limit", description=LIMIT_DESCRIPTION)


class PriceResponse(Message):
    """The sum for an hour, and whether the caller wants to be asked before deploying."""

    limit: dict[str, str] = Field(default_factory=dict, alias="Limit", description=LIMIT_DESCRIPTION)
    price: Shaped[TotalDocument] = Field(
        default_factory=TotalDocument,
        alias="Price",
        description="amounts by currency, unpriced (how many parts have no price), words; empty without a limit.",
    )
    ask: str = Field("", alias="Ask", description="Why to ask the caller first; empty: nothing to ask.")


@behavior("/dms/node/deployment/price", request=PriceRequest, response=PriceResponse)
def deployment_price(call: Call, request: PriceRequest) -> PriceResponse:
    """Say whether an ensemble costs more than the amount above which you want to be asked."""
    machines = Machines.from_request(request.machines, call.source)
    # Clients ask before they upload, so a wrong value or name is refused early, also without a limit.
    ensemble = parse_submitted_file(request.ensemble, on=request.on)
    confirmation = check_ensemble_price(call.invoker, call.node, ensemble, machines=machines)
    return PriceResponse(
        limit=confirmation.limit.document() if confirmation.limit else {},
        price=confirmation.total.document() if confirmation.total else {},
        ask=confirmation.why,
    )


@behavior(
    "/dms/node/deployment/price/limit",
    request=PriceLimitRequest,
    response=PriceResponse,
    changes=True,
    audit="choose above which price to be asked",
)
def deployment_price_limit(call: Call, request: PriceLimitRequest) -> PriceResponse:
    """Set the amount for an hour above which you want to be asked before a deployment starts."""
    set_price_limit(call.invoker, request.limit)
    limit = find_price_limit(call.invoker)
    return PriceResponse(limit=limit.document() if limit else {})
