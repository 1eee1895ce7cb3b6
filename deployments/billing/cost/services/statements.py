"""Draws up statements, checks and signs those of other sites, and notes their payment."""

from __future__ import annotations

from datetime import datetime
from typing import Final

from django.db import transaction
from django.db.models import Exists, Min, OuterRef, QuerySet

from capabilities.key.custody import node_key
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal, not_found
from deployments.billing.cost.rules.amounts import ChargeKind
from deployments.billing.cost.rules.lines import money_words
from deployments.billing.cost.rules.papers import Deed
from deployments.billing.cost.rules.spans import CLOCKS_S, OPEN, Span, moment, month_of, second
from deployments.billing.cost.rules.statement import (
    NAME_MAX,
    SIGNED,
    Body,
    Grouping,
    Line,
    SignedStatement,
    StatementState,
    folded,
    id_for,
)
from deployments.billing.cost.selectors import counted, unstated
from deployments.billing.cost.services.charges import in_touch
from deployments.billing.cost.services.contracts import ID_MIN, LIVE, own_did
from deployments.billing.cost.services.exchange import EARLY, SINCE, tell_again, tell_soon
from deployments.billing.cost.services.meter import PATIENCE_S, clock_follow, meters_give_up
from deployments.models import Allocation, AllocationSample, Charge, Contract, Part, Statement
from deployments.rules.states import PartState
from node.models import Peer
from node.notice.rules.kinds import Kind
from node.notice.services import notify_operators
from node.pages.live import publish_live_update
from node.peers.selectors.names import get_site_name
from node.selectors import get_own_site_name

# Each may be large, and is kept for ever.
A_MONTH_MAX: Final = 100
TOO_MANY: Final = f"after {A_MONTH_MAX} statements, only the end of the month ends a period"


def page_of(row: Statement) -> str:
    """Return the path of a statement's page."""
    return f"/costs/statements/{row.pk}/"


def statement_get(text: str) -> Statement:
    """Return the statement whose id begins so. Raise Refusal."""
    found = list(Statement.objects.filter(pk__startswith=text)[:2]) if len(text) >= ID_MIN else []
    if len(found) != 1:
        refusal = not_found("statement", text[:40])
        refusal.hint = f"{DMS} statement list shows their ids"
        raise refusal
    return found[0]


def statements_look(now: datetime) -> None:
    """Draw up the statements whose periods have ended, for the sites that can sign them now."""
    meters_give_up(now)
    providing = Exists(Charge.objects.filter(site=OuterRef("did"), given=True))
    for peer in Peer.objects.filter(in_touch(now), providing):
        row = _unsigned(peer.did).first()
        if row is None and peer.has_min_release(SINCE) and (period := _ended(peer.did, now)):
            row = _due(peer.did, period)
        if row is not None and row.standing == StatementState.DUE:
            _draw(row, now)


def statement_close(peer: Peer, now: datetime) -> Statement:
    """End the present period with a site now. The next look draws up its statement."""
    if not peer.has_min_release(SINCE):
        detail = f"{peer} runs an earlier release, which signs no statements"
        raise Refusal("earlier_release", detail, status=409, hint=f"it needs release {SINCE}")
    if row := _unsigned(peer.did).first():
        return row
    period, first = _next(peer.did)
    if first >= second(now):
        detail = f"this site has run nothing for {peer} since their last statement"
        raise Refusal(
            "nothing_to_sign", detail, status=409, hint="the site that gives draws up the statement"
        )
    if second(now) < period.end and _many(peer.did, period, given=True):
        raise Refusal("too_many_statements", TOO_MANY, status=429)
    return _due(peer.did, Span(period.start, min(period.end, second(now))))


def _many(site: str, period: Span, *, given: bool) -> bool:
    earlier = Statement.objects.filter(site=site, given=given, start__gte=month_of(period.start).start)
    return earlier.filter(start__lt=period.start).count() >= A_MONTH_MAX


def _unsigned(site: str) -> QuerySet[Statement]:
    return Statement.objects.filter(site=site, given=True).exclude(standing__in=SIGNED)


def _next(site: str) -> tuple[Span, int]:
    """Return the rest of the month with the first second for a site that no statement has, and that second."""
    since, rows = unstated(site)
    if (first := rows.aggregate(first=Min("start"))["first"]) is None:
        return Span(since), OPEN
    month = month_of(first := max(first, since))
    return Span(max(month.start, since), month.end), first


def _ended(site: str, now: datetime) -> Span | None:
    """Return the next period if it has ended: with its month, or with a payment period of a contract."""
    (period, first), passed = _next(site), second(now) - 2 * CLOCKS_S
    if first >= passed:
        return None
    running = Contract.objects.filter(site=site, given=True, signed=True, ends_at__gt=moment(first))
    end = min([period.end, *(row.paper.billed_after(first) for row in running)])
    end = period.end if end <= passed and _many(site, period, given=True) else end
    return Span(period.start, end) if end <= passed else None


def _due(site: str, period: Span) -> Statement:
    key = id_for(own_did(), site, period)
    values = {"id": key, "end": period.end, "site_name": get_site_name(site)}
    publish_live_update(LIVE)
    return Statement.objects.get_or_create(site=site, given=True, start=period.start, defaults=values)[0]


def _draw(row: Statement, now: datetime) -> None:
    """Sign this site's meter for a period, once it is known that what seems to run did so at its end."""
    period = Span(row.start, row.end)
    clock_follow(now)
    going = Charge.objects.filter(
        site=row.site, given=True, end=OPEN, kind=ChargeKind.WORK, start__lt=row.end
    )
    seen = AllocationSample.objects.filter(allocation=OuterRef("pk"), at__gte=moment(row.end))
    unseen = Allocation.objects.filter(
        ~Exists(seen), pk__in=going.values("allocation"), status=Allocation.Status.RUNNING
    )
    if second(now) < row.end or (second(now) < row.end + PATIENCE_S and unseen.exists()):
        return
    grouping, lines = folded(counted(row.site, period, given=True), list(Grouping))
    claim = Body(
        provider=own_did(),
        provider_name=get_own_site_name()[:NAME_MAX],
        requestor=row.site,
        requestor_name=get_site_name(row.site)[:NAME_MAX],
        start=moment(row.start),
        end=moment(row.end),
        grouping=grouping,
        lines=[Line.claimed(one) for one in lines],
    )
    with transaction.atomic():
        for due in Statement.objects.select_for_update().filter(pk=row.pk, standing=StatementState.DUE):
            tell_soon(due, now)
            _keep(due, SignedStatement.of(claim).signed(node_key()))


def statement_take(sender: str, paper: SignedStatement, now: datetime) -> None:
    """Sign or store the other party's copy. Raise Refusal if it is forged, altered or replayed."""
    paper.verify()
    paper.check_between(sender, own_did())
    body, given = paper.statement, paper.statement.requestor == sender
    overlapping = Statement.objects.filter(
        site=sender, given=given, start__lt=body.period.end, end__gt=body.period.start
    )
    later = [row for row in overlapping.exclude(standing=StatementState.DUE) if _outdates(row.paper, paper)]
    for newer in later:
        tell_again(newer, now)
    if later:
        raise paper.refusal("replayed", f"this site has a later copy of {later[0]} for that time")
    ours = paper if paper.complete else _signed(paper, now, given=given)
    with transaction.atomic():
        rows = list(overlapping.select_for_update())
        row = next((one for one in rows if one.pk == paper.id), None)
        signed = [one for one in rows if one.standing in SIGNED]
        if any(one.paper.digest != ours.digest for one in signed):
            raise paper.refusal("replayed", f"both sites have signed {signed[0]} for that time")
        # A site that was restored from a backup may have drawn up the same time again.
        overlapping.exclude(pk=paper.id).delete()
        row = row or Statement(
            id=paper.id, site=sender, given=given, start=body.period.start, end=body.period.end
        )
        row.site_name, ours = get_site_name(sender), row.paper.joined(ours) if signed else ours
        if ours.digest != paper.digest or ours.has_more_than(paper):
            tell_soon(row, now)
        else:
            row.untold, row.tell_at, row.trouble = False, None, ""
        _keep(row, ours)


def _outdates(ours: SignedStatement, theirs: SignedStatement) -> bool:
    """Say whether this site's copy for a time has come further than one that arrives for that time."""
    if ours.digest == theirs.digest:
        return ours.has_more_than(theirs) and not theirs.has_more_than(ours)
    answered = ours.statement.totals is not None and ours.statement.claim == theirs.statement
    return ours.complete or answered


def _signed(paper: SignedStatement, now: datetime, *, given: bool) -> SignedStatement:
    """Return this site's answer to a copy that only the other site has signed."""
    body = paper.statement
    if given:
        sent = Statement.objects.filter(pk=paper.id, standing=StatementState.UNSIGNED).first()
        if body.totals is None or sent is None or sent.paper.statement != body.claim:
            raise paper.refusal("altered", "its lines of the provider are not those that this site has sent")
        return paper.signed(node_key())
    if body.totals is not None:
        raise paper.refusal("replayed", "it lacks the signature of the provider that sends it")
    _demand_known(body, now)
    _, lines = folded(counted(body.provider, body.period, given=False), [body.grouping])
    return SignedStatement.of(body.checked({one.key: one for one in lines})).signed(node_key())


def _demand_known(body: Body, now: datetime) -> None:
    """Raise Refusal unless this site has heard how all work stood at the end of the period."""
    parts = Part.objects.filter(site=body.provider, heard_at__lt=body.end)
    unheard = parts.exclude(state__in=(PartState.ENDED, PartState.REFUSED))
    if now < body.end or (second(now) < body.period.end + PATIENCE_S and unheard.exists()):
        detail = "this site has yet to hear how its work stood at the end of the period"
        raise Refusal(EARLY, detail, status=409, hint="send it again in a moment")
    if body.period.end != month_of(body.period.start).end and _many(body.provider, body.period, given=False):
        raise Refusal("too_many_statements", TOO_MANY, status=429)


def statement_pay(key: str, reference: str | None, now: datetime) -> Statement:
    """Sign that a statement is paid. Without a reference, confirm that the other site is right in saying so."""
    with transaction.atomic():
        row = Statement.objects.select_for_update().get(pk=key)
        if why := _unpayable(row, confirms=reference is None):
            raise Refusal("statement_state", f"{row} {why}", status=409)
        tell_soon(row, now)
        _keep(
            row,
            row.paper.with_act(node_key(), Deed.CONFIRM if reference is None else Deed.PAY, now, reference),
        )
    return row


def _unpayable(row: Statement, *, confirms: bool) -> str:
    if row.standing == StatementState.UNPAID:
        return "is not marked as paid, so there is nothing to confirm" if confirms else ""
    if row.standing == StatementState.MARKED:
        ours = row.paper.acts[0].initiated_by != row.site
        return f"is marked as paid, and {row.site_name} has to confirm that" if ours else ""
    known = {StatementState.PAID: "is paid", StatementState.NOTHING_DUE: "has nothing to pay"}
    return known.get(StatementState(row.standing), "is not signed by both sites yet")


def _keep(row: Statement, paper: SignedStatement) -> None:
    body, before = paper.statement, row.standing
    row.document, row.paper, row.standing = paper.wire(), paper, paper.standing
    if body.totals is not None:
        row.seconds, row.totals = body.settled.seconds, [one.wire() for one in body.totals]
        row.differences = sum(one.differs for one in body.lines)
    row.save()
    publish_live_update(LIVE)
    due = money_words(row.totals)
    if row.standing == StatementState.MARKED and paper.acts[0].initiated_by == row.site:
        title = f"{row.site_name} says that {due} is paid: please confirm"
    elif (
        before not in SIGNED and paper.complete and (row.standing == StatementState.UNPAID or row.differences)
    ):
        debt = (
            f"{row.site_name} owes {due or 'nothing'}"
            if row.given
            else f"You owe {row.site_name} {due or 'nothing'}"
        )
        title = f"{debt} for {body.start:%B %Y}"
    else:
        return
    text = f"The meters differ in {row.differences} of {len(body.lines)} lines." if row.differences else ""
    notify_operators(
        Kind.STATEMENT, key=f"{row.pk} {row.standing}", title=title, text=text, path=page_of(row)
    )
