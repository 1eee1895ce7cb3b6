"""Behaviors that show the costs of a month, and set budgets."""

from __future__ import annotations

from typing import Final

from capabilities.models import Identity, Team
from capabilities.people.services import resolve_identity
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Reason, Refusal, not_found
from deployments.billing.cost import selectors
from deployments.billing.cost.messages import (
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
from deployments.billing.cost.rules.lines import person_words
from deployments.billing.cost.rules.spans import month_name, month_named
from deployments.billing.cost.services import budgets
from deployments.billing.cost.services.sites import Names, did_named, peer_named
from node.actors.registry import Call, behavior
from node.actors.rules.message import Empty
from node.actors.rules.phrases import ConditionalPhrase
from node.capability.rules.money import InvalidSettingError, Money
from node.models import Peer

LIST: Final = "/dms/node/cost/list"
NAMES: Final = "/dms/node/cost/names"
BUDGETS: Final = "/dms/node/cost/budget/list"
BUDGET_SET: Final = "/dms/node/cost/budget/set"


@behavior(LIST, request=CostsRequest, response=CostsResponse)
def cost_list(call: Call, request: CostsRequest) -> CostsResponse:
    """Return the hours and the money that were given to other sites and taken from them in a month."""
    month, site, names = month_named(request.month, call.now), did_named(request.site), Names()
    rows = selectors.charges_visible_to(call.invoker, site)
    found = selectors.shares(rows, selectors.so_far(month, call.now), request.by)
    lines, total = selectors.largest(found, request.offset + request.limit)
    sites = [
        SiteCosts(
            did=one.site,
            name=names.name(one.site),
            given=Figures.to_the_cent(one.given),
            taken=Figures.to_the_cent(one.taken),
            balance=MoneyAmount.each(one.balance),
            signed=not one.unsigned,
        )
        for one in selectors.accounts(call.invoker, month, call.now, site)
    ]
    return CostsResponse(
        month=month_name(month),
        whole=selectors.sees_site(call.invoker),
        sites=sorted(sites, key=lambda one: one.name),
        lines=[line_of(one, names) for one in lines[request.offset :]],
        total=total,
    )


def line_of(share: selectors.Share, names: Names) -> CostLine:
    """Return a share for an answer. A person whose site tells no names is called by their key."""
    return CostLine(
        site=names.name(share.site),
        given=share.given,
        id=share.id,
        name=share.name or person_words(share.id),
        seconds=share.sum.seconds,
        amounts=MoneyAmount.each(share.sum.exact),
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
    Peer.objects.filter(pk=peer_named(request.site).pk).update(gets_names=request.tell)
    return Empty()


@behavior(BUDGETS, request=Empty, response=BudgetList)
def budget_list(call: Call, request: Empty) -> BudgetList:
    """List your budgets and those of your teams, with what is spent this month. An operator sees all."""
    return BudgetList(
        budgets=[
            BudgetUse(
                holder=one.holder,
                team=one.budget.team is not None,
                limit=MoneyAmount(**one.limit.document()),
                spent=MoneyAmount(**one.spent.document()),
                percent=one.percent,
            )
            for one in budgets.uses_listed(call.invoker, call.now)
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
    except InvalidSettingError as fault:
        reason = Reason(
            "budget", str(fault), "Amount", hint="write an amount with its currency, such as 200 EUR"
        )
        raise Refusal("invalid_request", reason.message, hint=reason.hint, reasons=(reason,)) from None
    budgets.budget_set(_holder(request.holder), limit)
    return budget_list(call, Empty())


def _holder(name: str) -> Identity | Team:
    organisation, slash, team = name.partition("/")
    if not slash:
        return resolve_identity(
            name, f"give an account's name, or ORGANISATION/TEAM; {DMS} user list shows the names"
        )
    # An operator need not be a member.
    if found := Team.objects.filter(organisation__name=organisation, name=team).first():
        return found
    raise not_found("team", name)
