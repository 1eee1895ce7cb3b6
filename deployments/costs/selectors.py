"""Reads the meter, and finds the other sites that people name in requests about costs."""

import heapq
import itertools
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime
from decimal import Decimal
from functools import cached_property
from typing import Final

from django.db import models
from django.db.models import Case, F, Max, Q, QuerySet, Value, When
from django.db.models.expressions import Combinable
from django.db.models.functions import Concat, Greatest, Least

from capabilities.models import Identity
from capabilities.people.services import list_team_ids
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from capabilities.selectors import get_site_identity
from capabilities.services import can_see_all_deployments, get_scoped_deployment_id
from deployments.costs.rules.amounts import (
    ONCE,
    ChargeKind,
    CostSum,
    compute_balance,
    compute_charge_amount,
)
from deployments.costs.rules.lines import LinesBy, parse_money_amounts
from deployments.costs.rules.spans import Span, split_into_days, to_epoch_second
from deployments.costs.rules.statement import SIGNED, MeterSum, StatementLineKey
from deployments.models import Charge, Statement
from node.guests.agreement_selectors import find_guest_agreement
from node.models import Peer
from node.peers.selectors.machines import find_site
from node.peers.selectors.names import SiteNames
from node.profile.rules.money import Money
from node.selectors import get_own_site_name

SECONDS: Final = models.BigIntegerField()
PRICED: Final = ("kind", "currency", "price", "per_s")


# The column that tells the lines apart, and their name.
COLUMNS: Final[dict[LinesBy, tuple[str, Combinable]]] = {
    LinesBy.PERSON: ("person", F("person_name")),
    LinesBy.TEAM: ("team", Concat("team__organisation__name", Value("/"), "team__name")),
    LinesBy.DEPLOYMENT: ("subject", F("name")),
    LinesBy.MACHINE: ("machine", F("machine_name")),
}


def can_see_site_costs(identity: Identity) -> bool:
    """Say whether an identity sees the costs of the whole site, and not only its own."""
    return can_see_all_deployments(identity) and not get_scoped_deployment_id(identity)


def charges_visible_to(identity: Identity, site: str = "") -> QuerySet[Charge]:
    """Return the charges that an identity may see, with one other site or with all."""
    if identity.is_guest_account and site == get_site_identity().did:
        site = identity.did  # the charges name the side that is not this site
    rows = Charge.objects.filter(site=site) if site else Charge.objects.all()
    if not can_see_all_deployments(identity):
        rows = rows.filter(Q(owner=identity) | Q(team__in=list_team_ids(identity)))
    return rows.filter(subject=only) if (only := get_scoped_deployment_id(identity)) else rows


def clip_span_to_now(period: Span, now: datetime) -> Span:
    """Return the part of a period that has passed."""
    return Span(period.start, max(period.start, min(period.end, to_epoch_second(now))))


def filter_charges_by_period(rows: QuerySet[Charge], period: Span) -> QuerySet[Charge]:
    """Return the charges that have a second, or their one moment, in a period."""
    rows = rows.filter(end__gte=period.start, start__lt=period.end)
    return rows.filter(Q(end__gt=period.start) | Q(start__gte=period.start)).order_by()


def _build_quantity_sum(start: Combinable | int, end: int) -> models.Sum:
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


def _add_charge(cost: CostSum, priced: Sequence[str], quantity: int) -> None:
    kind, currency, price, per_s = priced
    money = Money(compute_charge_amount(Decimal(price), int(per_s), quantity), currency)
    cost.add(quantity if kind == ChargeKind.WORK else 0, [money])


def sum_charges(rows: QuerySet[Charge], period: Span) -> CostSum:
    """Return the sum of these charges in a period."""
    cost = CostSum()
    for *priced, quantity in (
        filter_charges_by_period(rows, period).values_list(*PRICED).annotate(n=_build_quantity_sum(*period))
    ):
        _add_charge(cost, priced, quantity)
    return cost


def iter_meter_sums(site: str, period: Span, *, as_provider: bool) -> Iterator[MeterSum]:
    """Yield this site's meter for a statement, by the finest key."""
    rows = filter_charges_by_period(Charge.objects.filter(site=site, given=as_provider), period).values_list(
        *StatementLineKey._fields, "price", "per_s"
    )
    names = {"a": Max("name"), "b": Max("person_name"), "c": Max("machine_name")}
    for kind, *key, price, per_s, quantity, name, person, machine in rows.annotate(
        n=_build_quantity_sum(*period), **names
    ).iterator():
        amount = compute_charge_amount(Decimal(price), per_s, quantity)
        yield MeterSum(
            StatementLineKey(ChargeKind(kind), *key),
            0 if per_s == ONCE else quantity,
            amount,
            (name, person, machine),
        )


@dataclass(slots=True)
class SiteAccount:
    """One month with one other site. Signed statements count for their periods, and the meter for the rest."""

    site: str
    given: CostSum = field(default_factory=CostSum)
    taken: CostSum = field(default_factory=CostSum)
    statements: list[Statement] = field(default_factory=list)
    unsigned: bool = False  # a part is not in a signed statement

    @property
    def balance(self) -> list[Money]:
        """The money that the other site owes for the month, before any payment."""
        return compute_balance(self.given.rounded, self.taken.rounded)


def list_site_accounts(viewer: Identity, month: Span, now: datetime, site: str = "") -> list[SiteAccount]:
    """Return the month's account with each other site, or with one, as far as the viewer may see it."""
    accounts_by_site: dict[str, SiteAccount] = {}
    signed_until: dict[tuple[str, bool], int] = {}
    statements = Statement.objects.filter(start__gte=month.start, start__lt=month.end).defer("document")
    for row in (
        statements.filter(Q(site=site) if site else Q()).order_by("start")
        if can_see_site_costs(viewer)
        else ()
    ):
        account = accounts_by_site.setdefault(row.site, SiteAccount(row.site))
        account.statements.append(row)
        if row.standing in SIGNED:
            (account.given if row.given else account.taken).add_rounded(
                row.seconds, parse_money_amounts(row.totals)
            )
            signed_until[row.site, row.given] = row.end
    later = (When(site=did, given=as_provider, then=end) for (did, as_provider), end in signed_until.items())
    period = clip_span_to_now(month, now)
    quantity = _build_quantity_sum(Case(*later, default=period.start, output_field=SECONDS), period.end)
    rows = filter_charges_by_period(charges_visible_to(viewer, site), period).values_list(
        "site", "given", *PRICED
    )
    for did, as_provider, *priced, number in rows.annotate(n=quantity).filter(n__gt=0).iterator():
        account = accounts_by_site.setdefault(did, SiteAccount(did))
        account.unsigned = True
        _add_charge(account.given if as_provider else account.taken, priced, number)
    if viewer.is_guest_account:  # it has taken what this site has given
        return [
            SiteAccount(get_site_identity().did, taken=account.given, unsigned=True)
            for account in accounts_by_site.values()
        ]
    return list(accounts_by_site.values())


def load_unbilled_charges(site: str) -> tuple[int, QuerySet[Charge]]:
    """Return the end of the last statement for a site, and the charges for it that reach beyond that."""
    since = Statement.objects.filter(site=site, given=True).aggregate(last=Max("end"))["last"] or 0
    return since, filter_charges_by_period(Charge.objects.filter(site=site, given=True), Span(since))


@dataclass(frozen=True, slots=True)
class CostShare:
    """The part of one person, team, deployment or machine in the work with one site. An empty `id` is the rest."""

    site: str
    given: bool
    id: str
    name: str
    sum: CostSum


def iter_cost_shares(rows: QuerySet[Charge], period: Span, by: LinesBy) -> Iterator[CostShare]:
    """Yield the shares in these charges by this site's meter."""
    column, name = COLUMNS[by]
    grouped = filter_charges_by_period(rows, period).values_list("site", "given", column, *PRICED)
    sums = grouped.annotate(n=_build_quantity_sum(*period), called=Max(name)).order_by(
        "site", "given", f"{column}_id" if by is LinesBy.TEAM else column
    )
    for (site, as_provider, key), group in itertools.groupby(sums.iterator(), lambda row: row[:3]):
        cost, label = CostSum(), ""
        for _, _, _, *priced, quantity, text in group:
            _add_charge(cost, priced, quantity)
            label = max(label, text or "")
        yield CostShare(site, as_provider, str(key or ""), label if key else "", cost)


def iter_visible_cost_shares(viewer: Identity, site: str, period: Span, by: LinesBy) -> Iterator[CostShare]:
    """Yield the shares that somebody may see. A guest account sees them from its own side."""
    shares = iter_cost_shares(charges_visible_to(viewer, site), period, by)
    if not viewer.is_guest_account:
        return shares
    lender_did = get_site_identity().did
    return (replace(share, site=lender_did, given=False) for share in shares)


def select_largest_shares(cost_shares: Iterable[CostShare], limit: int) -> tuple[list[CostShare], int]:
    """Return so many of the largest shares, and the number of all."""
    numbers = itertools.count()

    def size(share: CostShare) -> tuple[Decimal, int]:
        next(numbers)
        return max(share.sum.amounts.values(), default=Decimal(0)), share.sum.seconds

    return heapq.nlargest(limit, cost_shares, key=size), next(numbers)


def sum_charges_by_day(rows: QuerySet[Charge], month: Span, now: datetime) -> dict[bool, list[CostSum]]:
    """Return the sum of each day of a month, for what is given (True) and what is taken."""
    days = [clip_span_to_now(day, now) for day in split_into_days(month)]
    daily_sums: dict[bool, list[CostSum]] = defaultdict(lambda: [CostSum() for _ in days])
    grouped = filter_charges_by_period(rows, clip_span_to_now(month, now)).values_list("given", *PRICED)
    for as_provider, *row in grouped.annotate(
        **{f"day_{n}": _build_quantity_sum(*day) for n, day in enumerate(days)}
    ).iterator():
        for day, quantity in zip(daily_sums[as_provider], row[len(PRICED) :], strict=True):
            _add_charge(day, row[: len(PRICED)], quantity)
    return dict(daily_sums)


class BillingSiteNames(SiteNames):
    """Names of sites, also of this one and of those whose agreement with it has ended."""

    @cached_property
    def _other_names(self) -> dict[str, str]:
        guests = Identity.objects.filter(kind__in=Identity.GUEST_KINDS)
        return dict(guests.values_list("did", "name")) | {get_site_identity().did: get_own_site_name()}

    def name(self, did: str) -> str:
        return super().name(did) if self.find_peer(did) else self._other_names.get(did) or did


def require_known_site(text: str) -> Peer:
    """Return the known site with this name or DID. Raise Refusal."""
    if agreement := find_guest_agreement(text):
        detail = f"{agreement.identity} is a guest account, and only sites sign statements"
        hint = f"{DMS} costs month --site {agreement.identity} shows what it owes"
        raise Refusal("guest_account", detail, status=409, hint=hint)
    if site := find_site(text):
        return site
    detail = f"no other site is called {text!r}"
    raise Refusal(
        "not_found", detail, status=404, hint=f"give its DID, which {DMS} machines peers list shows"
    )


def resolve_site_did(text: str) -> str:
    """Return the DID of a site or guest account, which need not be known any more; empty for an empty text."""
    if not text or text.startswith("did:"):
        return text
    agreement = find_guest_agreement(text)
    return agreement.identity.did if agreement else require_known_site(text).did
