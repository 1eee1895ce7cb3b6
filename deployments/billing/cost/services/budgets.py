"""Budgets: how much a person or a team may spend on other sites in a month."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal
from typing import Final

from django.db.models import Q, QuerySet

from capabilities.models import Identity, Team
from capabilities.people.services import team_ids
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Reason, Refusal
from capabilities.services import sees_all
from deployments.billing.cost.rules.amounts import EXACT, in_words
from deployments.billing.cost.rules.spans import month_name, month_of, second
from deployments.billing.cost.selectors import so_far, spent
from deployments.billing.cost.services.contracts import LIVE
from deployments.models import Budget, Charge
from node.capability.rules.money import Money
from node.notice.rules.kinds import Kind
from node.notice.services import notify
from node.pages.live import changed

USED_UP: Final = "budget_used_up"
WARN_PERCENT: Final = 80
PAGE: Final = "/costs/budgets/"


@dataclass(frozen=True, slots=True)
class Use:
    """A budget, and what has been spent of it this month."""

    budget: Budget
    limit: Money
    spent: Money

    @property
    def percent(self) -> int:
        """The part that is spent, rounded down. A budget of 0 is always used up."""
        return int(EXACT.divide(self.spent.amount * 100, self.limit.amount)) if self.limit.amount else 100

    @property
    def holder(self) -> str:
        """The name of the person or the team."""
        return str(self.budget.identity or self.budget.team)

    @property
    def figures(self) -> str:
        """The spent money against the limit."""
        return f"{in_words(self.spent)} of {in_words(self.limit)}"

    @property
    def words(self) -> str:
        """The use for people."""
        return f"{self.holder} has spent {self.figures} this month"


def budgets_visible_to(identity: Identity, *, own: bool = False) -> QuerySet[Budget]:
    """Return the budgets of an identity and of its teams. An operator sees all, unless it asks for its `own`."""
    if sees_all(identity) and not own:
        return Budget.objects.all()
    return Budget.objects.filter(Q(identity=identity) | Q(team__in=team_ids(identity)))


def uses(budgets: QuerySet[Budget], now: datetime) -> list[Use]:
    """Return how much of each budget is spent."""
    found = []
    for row in budgets.select_related("identity", "team__organisation").order_by("pk"):
        rows = Charge.objects.filter(
            Q(owner=row.identity) if row.identity else Q(team=row.team), currency=row.currency
        )
        amount = spent(rows, so_far(month_of(second(now)), now)).amounts.get(row.currency, Decimal(0))
        found.append(Use(row, Money(Decimal(row.amount), row.currency), Money(amount, row.currency)))
    return found


def uses_listed(identity: Identity, now: datetime) -> list[Use]:
    """Return the uses of the budgets that an identity sees, the fullest first."""
    return sorted(uses(budgets_visible_to(identity), now), key=lambda one: (-one.percent, one.holder))


def budget_set(holder: Identity | Team, limit: Money | None) -> None:
    """Set the budget of a person or a team in one currency. Without a limit, remove all of theirs."""
    whose = {"identity": holder} if isinstance(holder, Identity) else {"team": holder}
    if limit is None:
        Budget.objects.filter(**whose).delete()
    else:
        Budget.objects.update_or_create(**whose, currency=limit.currency, defaults=limit.document())
    changed(LIVE)


def demand_budget(
    owner: Identity, team_id: int | None, now: datetime, *, is_free: Callable[[], bool]
) -> None:
    """Raise Refusal if the budget of a person, or of the team for which they deploy, is used up.

    Only then is `is_free` asked whether the work stays on this site, where it costs nothing.
    """
    budgets = Budget.objects.filter(Q(identity=owner) | Q(team=team_id) if team_id else Q(identity=owner))
    hint = f"use only this site's machines (--own-machines), or ask an operator for more: {DMS} budget set"
    reasons = tuple(
        Reason("budget", f"the budget is used up: {one.words}", hint=hint)
        for one in uses(budgets, now)
        if one.percent >= 100
    )
    if reasons and not is_free():
        raise Refusal(USED_UP, reasons[0].message, status=409, hint=hint, reasons=reasons)


def budgets_warn(now: datetime) -> None:
    """Tell a person, or the members of a team, once when most of a budget is spent, and once when all is."""
    for one in uses(Budget.objects.all(), now):
        if one.percent < WARN_PERCENT or not one.spent.amount:
            continue
        row, used_up = one.budget, one.percent >= 100
        members = Identity.objects.filter(team_memberships__team=row.team) if row.team else [row.identity]
        key = f"{row.pk} {month_name(month_of(second(now)))} {one.limit} {used_up}"
        title = f"The budget of {one.holder} is {'used up' if used_up else f'{one.percent} % spent'}"
        then = "Nothing new starts" if used_up else "At 100 %, nothing new starts"
        text = f"{one.words}. {then} on other sites. What runs goes on, and costs more."
        for person in members:
            notify(person, Kind.BUDGET, key=key, title=title, text=text, path=PAGE)
