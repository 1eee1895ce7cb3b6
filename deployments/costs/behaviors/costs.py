"""Behaviors that show the costs of a month, and set budgets."""

from typing import Final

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
from deployments.costs.services import budgets
from deployments.costs.services.sites import BillingSiteNames, require_known_site, resolve_site_did
from node.actors.registry import Call, behavior
from node.actors.rules.message import Empty
from node.actors.rules.phrases import ConditionalPhrase
from node.models import Peer
from node.profile.rules.money import InvalidSettingError, Money

LIST: Final = "/dms/node/cost/list"
NAMES: Final = "/dms/node/cost/names"
BUDGETS: Final = "/dms/node/cost/budget/list"
BUDGET_SET: Final = "/dms/node/cost/budget/set"


@behavior(LIST, request=CostsRequest, response=CostsResponse)
def cost_list(call: Call, request: CostsRequest) -> CostsResponse:
    """Return the hours and the money that were given to other sites and taken from them in a month."""
    month, site, names = (
        parse_month(request.month, call.now),
        resolve_site_did(request.site),
        BillingSiteNames(),
    )
    rows = selectors.charges_visible_to(call.invoker, site)
    shares = selectors.iter_cost_shares(rows, selectors.clip_span_to_now(month, call.now), request.by)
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
