"""Budgets: how much a person or a team may spend on other sites in a month."""

import math
from collections.abc import Callable
from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal
from typing import Final

from django.core.cache import cache
from django.db.models import Exists, OuterRef, Q, QuerySet

from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity, Team
from capabilities.people.services import list_team_ids
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Reason, Refusal
from capabilities.services import can_see_all_deployments
from deployments.costs.rules.amounts import EXACT, format_money
from deployments.costs.rules.spans import OPEN, compute_month_span, format_month, to_epoch_second
from deployments.costs.selectors import clip_span_to_now, sum_charges
from deployments.costs.services.contracts import LIVE
from deployments.models import Budget, Charge, Part
from deployments.remote.messages import LEASE_MAX_S
from node.notices.rules import Kind
from node.notices.services import notify_person
from node.pages.live import publish_live_update
from node.profile.rules.money import Money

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
        return f"{format_money(self.spent)} of {format_money(self.limit)}"

    @property
    def words(self) -> str:
        """The use for people."""
        return f"{self.holder} has spent {self.figures} this month"


def budgets_visible_to(identity: Identity, *, own: bool = False) -> QuerySet[Budget]:
    """Return the budgets of an identity and of its teams. An operator sees all, unless it asks for its `own`."""
    if can_see_all_deployments(identity) and not own:
        return Budget.objects.all()
    return Budget.objects.filter(Q(identity=identity) | Q(team__in=list_team_ids(identity)))


def compute_budget_usage(budgets: QuerySet[Budget], now: datetime) -> list[Use]:
    """Return how much of each budget is spent."""
    usages = []
    for row in budgets.select_related("identity", "team__organisation").order_by("pk"):
        amount = _sum_spent(row, now)
        usages.append(Use(row, Money(Decimal(row.amount), row.currency), Money(amount, row.currency)))
    return usages


def _filter_charges(budget: Budget) -> QuerySet[Charge]:
    holder = Q(owner=budget.identity_id) if budget.identity_id else Q(team=budget.team_id)
    return Charge.objects.filter(holder, currency=budget.currency)


def _sum_spent(budget: Budget, now: datetime) -> Decimal:
    month = clip_span_to_now(compute_month_span(to_epoch_second(now)), now)
    return sum_charges(_filter_charges(budget), month).amounts.get(budget.currency, Decimal(0))


def compute_budget_share_s(part: Part, now: datetime) -> float | None:
    """Return for how many seconds a part may run while this site is offline; None if no budget limits it.

    All paid work shares the rest of a budget in proportion to its price, so all shares last equally long.
    """
    if part.offline_limit_s is None:
        return None  # its site would not understand
    if part.deployment.is_shell:
        return 0.0  # nobody can reach it without this site
    same_holder = Q(owner=OuterRef("identity")) | Q(team=OuterRef("team"))
    running = Charge.objects.filter(same_holder, subject=part.deployment_id, site=part.site, end=OPEN)
    budgets = Budget.objects.filter(Exists(running.filter(currency=OuterRef("currency"))))
    share_s = min((_compute_time_left_s(budget, now) for budget in budgets), default=math.inf)
    return share_s if share_s < min(part.offline_limit_s, LEASE_MAX_S) else None


def _compute_time_left_s(budget: Budget, now: datetime) -> float:
    prices = _filter_charges(budget).filter(end=OPEN, per_s__gt=0).values_list("price", "per_s")
    rate = sum(float(price) / per_s for price, per_s in prices)
    if not rate:
        return math.inf
    # Every report of every job asks, and the month may have thousands of charges.
    key = f"budget-ends:{budget.pk}:{budget.amount}:{rate}"
    ends_at: float | None = cache.get(key)
    if ends_at is None:
        ends_at = now.timestamp() + float(Decimal(budget.amount) - _sum_spent(budget, now)) / rate
        cache.set(key, ends_at, NUMBERS.costs_look_s)
    return max(0.0, ends_at - now.timestamp())


def list_visible_budget_usage(identity: Identity, now: datetime) -> list[Use]:
    """Return the uses of the budgets that an identity sees, the fullest first."""
    return sorted(
        compute_budget_usage(budgets_visible_to(identity), now),
        key=lambda usage: (-usage.percent, usage.holder),
    )


def set_budget(holder: Identity | Team, limit: Money | None) -> None:
    """Set the budget of a person or a team in one currency. Without a limit, remove all of theirs."""
    holder_filter = {"identity": holder} if isinstance(holder, Identity) else {"team": holder}
    if limit is None:
        Budget.objects.filter(**holder_filter).delete()
    else:
        Budget.objects.update_or_create(**holder_filter, currency=limit.currency, defaults=limit.document())
    publish_live_update(LIVE)


def require_budget(
    owner: Identity, team_id: int | None, now: datetime, *, is_free: Callable[[], bool]
) -> None:
    """Raise Refusal if the budget of a person, or of the team for which they deploy, is used up.

    Only then is `is_free` asked whether the work stays on this site, where it costs only guest accounts anything.
    """
    budgets = Budget.objects.filter(Q(identity=owner) | Q(team=team_id) if team_id else Q(identity=owner))
    hint = f"ask an operator for more: {DMS} costs budget set"
    if not owner.is_guest_account:
        hint = f"use only this site's machines (--own-machines), or {hint}"
    reasons = tuple(
        Reason("budget", f"the budget is used up: {usage.words}", hint=hint)
        for usage in compute_budget_usage(budgets, now)
        if usage.percent >= 100
    )
    if reasons and (owner.is_guest_account or not is_free()):
        raise Refusal(USED_UP, reasons[0].message, status=409, hint=hint, reasons=reasons)


def send_budget_warnings(now: datetime) -> None:
    """Tell a person, or the members of a team, once when most of a budget is spent, and once when all is."""
    for usage in compute_budget_usage(Budget.objects.all(), now):
        if usage.percent < WARN_PERCENT or not usage.spent.amount:
            continue
        row, used_up = usage.budget, usage.percent >= 100
        members = Identity.objects.filter(team_memberships__team=row.team) if row.team else [row.identity]
        key = f"{row.pk} {format_month(compute_month_span(to_epoch_second(now)))} {usage.limit} {used_up}"
        title = f"The budget of {usage.holder} is {'used up' if used_up else f'{usage.percent} % spent'}"
        then = "Nothing new starts" if used_up else "At 100 %, nothing new starts"
        text = f"{usage.words}. {then} on other sites. What runs goes on, and costs more."
        for person in members:
            notify_person(person, Kind.BUDGET, key=key, title=title, text=text, path=PAGE)
