"""Reads the meter. The database adds up the seconds of each price, so a sum needs one query and little memory."""

from __future__ import annotations

import heapq
import itertools
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from decimal import Decimal
from typing import Final

from django.db import models
from django.db.models import Case, F, Max, Q, QuerySet, Value, When
from django.db.models.expressions import Combinable
from django.db.models.functions import Concat, Greatest, Least

from capabilities.models import Identity
from capabilities.people.services import list_team_ids
from capabilities.services import can_see_all_deployments, get_scoped_deployment_id
from deployments.billing.cost.rules.amounts import ONCE, ChargeKind, Sum, amount_of, balance
from deployments.billing.cost.rules.lines import LinesBy, money_in
from deployments.billing.cost.rules.spans import Span, days_of, second
from deployments.billing.cost.rules.statement import SIGNED, Counted, Key
from deployments.models import Charge, Statement
from node.capability.rules.money import Money

SECONDS: Final = models.BigIntegerField()
PRICED: Final = ("kind", "currency", "price", "per_s")


# The column that tells the lines apart, and their name.
COLUMNS: Final[dict[LinesBy, tuple[str, Combinable]]] = {
    LinesBy.PERSON: ("person", F("person_name")),
    LinesBy.TEAM: ("team", Concat("team__organisation__name", Value("/"), "team__name")),
    LinesBy.DEPLOYMENT: ("subject", F("name")),
    LinesBy.MACHINE: ("machine", F("machine_name")),
}


def sees_site(identity: Identity) -> bool:
    """Say whether an identity sees the costs of the whole site, and not only its own."""
    return can_see_all_deployments(identity) and not get_scoped_deployment_id(identity)


def charges_visible_to(identity: Identity, site: str = "") -> QuerySet[Charge]:
    """Return the charges that an identity may see, with one other site or with all."""
    rows = Charge.objects.filter(site=site) if site else Charge.objects.all()
    if not can_see_all_deployments(identity):
        rows = rows.filter(Q(owner=identity) | Q(team__in=list_team_ids(identity)))
    return rows.filter(subject=only) if (only := get_scoped_deployment_id(identity)) else rows


def so_far(period: Span, now: datetime) -> Span:
    """Return the part of a period that has passed."""
    return Span(period.start, max(period.start, min(period.end, second(now))))


def within(rows: QuerySet[Charge], period: Span) -> QuerySet[Charge]:
    """Return the charges that have a second, or their one moment, in a period."""
    rows = rows.filter(end__gte=period.start, start__lt=period.end)
    return rows.filter(Q(end__gt=period.start) | Q(start__gte=period.start)).order_by()


def _quantity(start: Combinable | int, end: int) -> models.Sum:
    """Return the sum of the seconds from `start` to `end`, or for single fees how many are due then."""
    seconds = Least("end", end, output_field=SECONDS) - Greatest("start", start, output_field=SECONDS)
    return models.Sum(
        Case(
            When(per_s=ONCE, start__gte=start, start__lt=end, then=1),
            When(per_s=ONCE, then=0),
            default=Greatest(seconds, 0, output_field=SECONDS),
            output_field=SECONDS,
        )
    )


def _count(found: Sum, priced: Sequence[str], quantity: int) -> None:
    kind, currency, price, per_s = priced
    money = Money(amount_of(Decimal(price), int(per_s), quantity), currency)
    found.add(quantity if kind == ChargeKind.WORK else 0, [money])


def spent(rows: QuerySet[Charge], period: Span) -> Sum:
    """Return the sum of these charges in a period."""
    found = Sum()
    for *priced, quantity in within(rows, period).values_list(*PRICED).annotate(n=_quantity(*period)):
        _count(found, priced, quantity)
    return found


def counted(site: str, period: Span, *, given: bool) -> Iterator[Counted]:
    """Yield this site's meter for a statement, by the finest key."""
    rows = within(Charge.objects.filter(site=site, given=given), period).values_list(
        *Key._fields, "price", "per_s"
    )
    names = {"a": Max("name"), "b": Max("person_name"), "c": Max("machine_name")}
    for kind, *key, price, per_s, quantity, name, person, machine in rows.annotate(
        n=_quantity(*period), **names
    ).iterator():
        amount = amount_of(Decimal(price), per_s, quantity)
        yield Counted(
            Key(ChargeKind(kind), *key), 0 if per_s == ONCE else quantity, amount, (name, person, machine)
        )


@dataclass(slots=True)
class Account:
    """One month with one other site. Signed statements count for their periods, and the meter for the rest."""

    site: str
    given: Sum = field(default_factory=Sum)
    taken: Sum = field(default_factory=Sum)
    statements: list[Statement] = field(default_factory=list)
    unsigned: bool = False  # a part is not in a signed statement

    @property
    def balance(self) -> list[Money]:
        """The money that the other site owes for the month, before any payment."""
        return balance(self.given.rounded, self.taken.rounded)


def accounts(viewer: Identity, month: Span, now: datetime, site: str = "") -> list[Account]:
    """Return the month's account with each other site, or with one, as far as the viewer may see it."""
    found: dict[str, Account] = {}
    signed_until: dict[tuple[str, bool], int] = {}
    statements = Statement.objects.filter(start__gte=month.start, start__lt=month.end).defer("document")
    for row in (
        statements.filter(Q(site=site) if site else Q()).order_by("start") if sees_site(viewer) else ()
    ):
        account = found.setdefault(row.site, Account(row.site))
        account.statements.append(row)
        if row.standing in SIGNED:
            (account.given if row.given else account.taken).add_rounded(row.seconds, money_in(row.totals))
            signed_until[row.site, row.given] = row.end
    later = (When(site=did, given=given, then=end) for (did, given), end in signed_until.items())
    period = so_far(month, now)
    quantity = _quantity(Case(*later, default=period.start, output_field=SECONDS), period.end)
    rows = within(charges_visible_to(viewer, site), period).values_list("site", "given", *PRICED)
    for did, given, *priced, number in rows.annotate(n=quantity).filter(n__gt=0).iterator():
        account = found.setdefault(did, Account(did))
        account.unsigned = True
        _count(account.given if given else account.taken, priced, number)
    return list(found.values())


def unstated(site: str) -> tuple[int, QuerySet[Charge]]:
    """Return the end of the last statement for a site, and the charges for it that reach beyond that."""
    since = Statement.objects.filter(site=site, given=True).aggregate(last=Max("end"))["last"] or 0
    return since, within(Charge.objects.filter(site=site, given=True), Span(since))


@dataclass(frozen=True, slots=True)
class Share:
    """The part of one person, team, deployment or machine in the work with one site. An empty `id` is the rest."""

    site: str
    given: bool
    id: str
    name: str
    sum: Sum


def shares(rows: QuerySet[Charge], period: Span, by: LinesBy) -> Iterator[Share]:
    """Yield the shares in these charges by this site's meter."""
    column, name = COLUMNS[by]
    grouped = within(rows, period).values_list("site", "given", column, *PRICED)
    sums = grouped.annotate(n=_quantity(*period), called=Max(name)).order_by(
        "site", "given", f"{column}_id" if by is LinesBy.TEAM else column
    )
    for (site, given, key), group in itertools.groupby(sums.iterator(), lambda row: row[:3]):
        found, called = Sum(), ""
        for _, _, _, *priced, quantity, text in group:
            _count(found, priced, quantity)
            called = max(called, text or "")
        yield Share(site, given, str(key or ""), called if key else "", found)


def largest(found: Iterable[Share], most: int) -> tuple[list[Share], int]:
    """Return so many of the largest shares, and the number of all."""
    numbers = itertools.count()

    def size(one: Share) -> tuple[Decimal, int]:
        next(numbers)
        return max(one.sum.amounts.values(), default=Decimal(0)), one.sum.seconds

    return heapq.nlargest(most, found, key=size), next(numbers)


def course(rows: QuerySet[Charge], month: Span, now: datetime) -> dict[bool, list[Sum]]:
    """Return the sum of each day of a month, for what is given (True) and what is taken."""
    days = [so_far(day, now) for day in days_of(month)]
    found: dict[bool, list[Sum]] = defaultdict(lambda: [Sum() for _ in days])
    grouped = within(rows, so_far(month, now)).values_list("given", *PRICED)
    for given, *row in grouped.annotate(
        **{f"day_{n}": _quantity(*day) for n, day in enumerate(days)}
    ).iterator():
        for day, quantity in zip(found[given], row[len(PRICED) :], strict=True):
            _count(day, row[: len(PRICED)], quantity)
    return dict(found)
