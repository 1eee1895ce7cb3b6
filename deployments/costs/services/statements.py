"""Draws up statements, checks and signs those of other sites, and notes their payment."""

from datetime import datetime
from typing import Final

from django.db import transaction
from django.db.models import Exists, Min, OuterRef, QuerySet

from capabilities.key.custody import node_key
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal, not_found
from deployments.costs.rules.amounts import ChargeKind
from deployments.costs.rules.lines import format_money_amounts
from deployments.costs.rules.signed_documents import Deed
from deployments.costs.rules.spans import (
    CLOCK_SKEW_MAX_S,
    OPEN,
    Span,
    compute_month_span,
    from_epoch_second,
    to_epoch_second,
)
from deployments.costs.rules.statement import (
    NAME_MAX,
    SIGNED,
    Body,
    Grouping,
    Line,
    SignedStatement,
    StatementState,
    derive_statement_id,
    group_meter_sums,
)
from deployments.costs.selectors import iter_meter_sums, load_unbilled_charges
from deployments.costs.services.charges import build_recent_peer_filter
from deployments.costs.services.contracts import (
    EARLY,
    ID_MIN,
    LIVE,
    get_signing_did,
    schedule_delivery,
    schedule_redelivery,
)
from deployments.costs.services.meter import (
    METER_TIMEOUT_S,
    close_lost_node_spans,
    realign_spans_to_clock,
)
from deployments.models import Allocation, AllocationSample, Charge, Contract, Part, Statement
from deployments.rules.states import PartState
from node.models import Peer
from node.notices.rules import Kind
from node.notices.services import notify_operators
from node.pages.live import publish_live_update
from node.peers.selectors.names import get_site_name
from node.selectors import get_own_site_name

# Each may be large, and is kept for ever.
PER_MONTH_MAX: Final = 100
TOO_MANY: Final = f"after {PER_MONTH_MAX} statements, only the end of the month ends a period"


def format_statement_path(row: Statement) -> str:
    """Return the path of a statement's page."""
    return f"/costs/statements/{row.pk}/"


def require_statement(text: str) -> Statement:
    """Return the statement whose id begins so. Raise Refusal."""
    matches = list(Statement.objects.filter(pk__startswith=text)[:2]) if len(text) >= ID_MIN else []
    if len(matches) != 1:
        refusal = not_found("statement", text[:40])
        refusal.hint = f"{DMS} costs list shows their ids"
        raise refusal
    return matches[0]


def issue_due_statements(now: datetime) -> None:
    """Draw up the statements whose periods have ended, for the sites that can sign them now."""
    close_lost_node_spans(now)
    providing = Exists(Charge.objects.filter(site=OuterRef("did"), given=True))
    for peer in Peer.objects.filter(build_recent_peer_filter(now), providing):
        row = _query_unsigned(peer.did).first()
        if row is None and (period := _find_ended_period(peer.did, now)):
            row = _ensure_due_statement(peer.did, period)
        if row is not None and row.standing == StatementState.DUE:
            _issue_statement(row, now)


def close_billing_period(peer: Peer, now: datetime) -> Statement:
    """End the present period with a site now. The next look draws up its statement."""
    if row := _query_unsigned(peer.did).first():
        return row
    period, first = _compute_next_period(peer.did)
    if first >= to_epoch_second(now):
        detail = f"this site has run nothing for {peer} since their last statement"
        raise Refusal(
            "nothing_to_sign", detail, status=409, hint="the site that gives draws up the statement"
        )
    if to_epoch_second(now) < period.end and _has_too_many_statements(peer.did, period, as_provider=True):
        raise Refusal("too_many_statements", TOO_MANY, status=429)
    return _ensure_due_statement(peer.did, Span(period.start, min(period.end, to_epoch_second(now))))


def _has_too_many_statements(site: str, period: Span, *, as_provider: bool) -> bool:
    earlier = Statement.objects.filter(
        site=site, given=as_provider, start__gte=compute_month_span(period.start).start
    )
    return earlier.filter(start__lt=period.start).count() >= PER_MONTH_MAX


def _query_unsigned(site: str) -> QuerySet[Statement]:
    return Statement.objects.filter(site=site, given=True).exclude(standing__in=SIGNED)


def _compute_next_period(site: str) -> tuple[Span, int]:
    """Return the rest of the month with the first second for a site that no statement has, and that second."""
    since, rows = load_unbilled_charges(site)
    if (first := rows.aggregate(first=Min("start"))["first"]) is None:
        return Span(since), OPEN
    month = compute_month_span(first := max(first, since))
    return Span(max(month.start, since), month.end), first


def _find_ended_period(site: str, now: datetime) -> Span | None:
    """Return the next period if it has ended: with its month, or with a payment period of a contract."""
    (period, first), passed = _compute_next_period(site), to_epoch_second(now) - 2 * CLOCK_SKEW_MAX_S
    if first >= passed:
        return None
    running = Contract.objects.filter(
        site=site, given=True, signed=True, ends_at__gt=from_epoch_second(first)
    )
    end = min([period.end, *(row.paper.compute_billing_end(first) for row in running)])
    end = period.end if end <= passed and _has_too_many_statements(site, period, as_provider=True) else end
    return Span(period.start, end) if end <= passed else None


def _ensure_due_statement(site: str, period: Span) -> Statement:
    key = derive_statement_id(get_signing_did(), site, period)
    values = {"id": key, "end": period.end, "site_name": get_site_name(site)}
    publish_live_update(LIVE)
    return Statement.objects.get_or_create(site=site, given=True, start=period.start, defaults=values)[0]


def _issue_statement(row: Statement, now: datetime) -> None:
    """Sign this site's meter for a period, once it is known that what seems to run did so at its end."""
    period = Span(row.start, row.end)
    realign_spans_to_clock(now)
    open_spans = Charge.objects.filter(
        site=row.site, given=True, end=OPEN, kind=ChargeKind.WORK, start__lt=row.end
    )
    seen = AllocationSample.objects.filter(allocation=OuterRef("pk"), at__gte=from_epoch_second(row.end))
    unseen = Allocation.objects.filter(
        ~Exists(seen), pk__in=open_spans.values("allocation"), status=Allocation.Status.RUNNING
    )
    if to_epoch_second(now) < row.end or (
        to_epoch_second(now) < row.end + METER_TIMEOUT_S and unseen.exists()
    ):
        return
    grouping, lines = group_meter_sums(iter_meter_sums(row.site, period, as_provider=True), list(Grouping))
    claim = Body(
        provider=get_signing_did(),
        provider_name=get_own_site_name()[:NAME_MAX],
        requestor=row.site,
        requestor_name=get_site_name(row.site)[:NAME_MAX],
        start=from_epoch_second(row.start),
        end=from_epoch_second(row.end),
        grouping=grouping,
        lines=[Line.from_provider_sum(meter_sum) for meter_sum in lines],
    )
    with transaction.atomic():
        for due in Statement.objects.select_for_update().filter(pk=row.pk, standing=StatementState.DUE):
            schedule_delivery(due, now)
            _save_statement(due, SignedStatement.from_body(claim).signed(node_key()))


def receive_statement(sender: str, paper: SignedStatement, now: datetime) -> None:
    """Sign or store the other party's copy. Raise Refusal if it is forged, altered or replayed."""
    paper.verify()
    paper.require_parties(sender, get_signing_did())
    body, as_provider = paper.statement, paper.statement.requestor == sender
    overlapping = Statement.objects.filter(
        site=sender, given=as_provider, start__lt=body.period.end, end__gt=body.period.start
    )
    later = [row for row in overlapping.exclude(standing=StatementState.DUE) if _supersedes(row.paper, paper)]
    for newer in later:
        schedule_redelivery(newer, now)
    if later:
        raise paper.build_refusal("replayed", f"this site has a later copy of {later[0]} for that time")
    ours = paper if paper.is_fully_signed else _countersign(paper, now, as_provider=as_provider)
    with transaction.atomic():
        rows = list(overlapping.select_for_update())
        row = next((stored for stored in rows if stored.pk == paper.id), None)
        signed = [stored for stored in rows if stored.standing in SIGNED]
        if any(stored.paper.digest != ours.digest for stored in signed):
            raise paper.build_refusal("replayed", f"both sites have signed {signed[0]} for that time")
        # A site that was restored from a backup may have drawn up the same time again.
        overlapping.exclude(pk=paper.id).delete()
        row = row or Statement(
            id=paper.id, site=sender, given=as_provider, start=body.period.start, end=body.period.end
        )
        row.site_name, ours = get_site_name(sender), row.paper.merge(ours) if signed else ours
        if ours.digest != paper.digest or ours.has_more_than(paper):
            schedule_delivery(row, now)
        else:
            row.untold, row.tell_at, row.trouble = False, None, ""
        _save_statement(row, ours)


def _supersedes(ours: SignedStatement, theirs: SignedStatement) -> bool:
    """Say whether this site's copy for a time has come further than one that arrives for that time."""
    if ours.digest == theirs.digest:
        return ours.has_more_than(theirs) and not theirs.has_more_than(ours)
    answered = ours.statement.totals is not None and ours.statement.claim == theirs.statement
    return ours.is_fully_signed or answered


def _countersign(paper: SignedStatement, now: datetime, *, as_provider: bool) -> SignedStatement:
    """Return this site's answer to a copy that only the other site has signed."""
    body = paper.statement
    if as_provider:
        sent = Statement.objects.filter(pk=paper.id, standing=StatementState.UNSIGNED).first()
        if body.totals is None or sent is None or sent.paper.statement != body.claim:
            raise paper.build_refusal(
                "altered", "its lines of the provider are not those that this site has sent"
            )
        return paper.signed(node_key())
    if body.totals is not None:
        raise paper.build_refusal("replayed", "it lacks the signature of the provider that sends it")
    _require_period_reported(body, now)
    _, lines = group_meter_sums(
        iter_meter_sums(body.provider, body.period, as_provider=False), [body.grouping]
    )
    return SignedStatement.from_body(
        body.with_requestor_readings({meter_sum.key: meter_sum for meter_sum in lines})
    ).signed(node_key())


def _require_period_reported(body: Body, now: datetime) -> None:
    """Raise Refusal unless this site has heard how all work stood at the end of the period."""
    parts = Part.objects.filter(site=body.provider, heard_at__lt=body.end)
    unheard = parts.exclude(state=PartState.ENDED)
    if now < body.end or (to_epoch_second(now) < body.period.end + METER_TIMEOUT_S and unheard.exists()):
        detail = "this site has yet to hear how its work stood at the end of the period"
        raise Refusal(EARLY, detail, status=409, hint="send it again in a moment")
    if body.period.end != compute_month_span(body.period.start).end and _has_too_many_statements(
        body.provider, body.period, as_provider=False
    ):
        raise Refusal("too_many_statements", TOO_MANY, status=429)


def mark_statement_paid(key: str, reference: str | None, now: datetime) -> Statement:
    """Sign that a statement is paid. Without a reference, confirm that the other site is right in saying so."""
    with transaction.atomic():
        row = Statement.objects.select_for_update().get(pk=key)
        if reason := _explain_unpayable(row, confirms=reference is None):
            raise Refusal("statement_state", f"{row} {reason}", status=409)
        schedule_delivery(row, now)
        _save_statement(
            row,
            row.paper.with_act(node_key(), Deed.CONFIRM if reference is None else Deed.PAY, now, reference),
        )
    return row


def _explain_unpayable(row: Statement, *, confirms: bool) -> str:
    if row.standing == StatementState.UNPAID:
        return "is not marked as paid, so there is nothing to confirm" if confirms else ""
    if row.standing == StatementState.MARKED:
        ours = row.paper.acts[0].initiated_by != row.site
        return f"is marked as paid, and {row.site_name} has to confirm that" if ours else ""
    reasons = {StatementState.PAID: "is paid", StatementState.NOTHING_DUE: "has nothing to pay"}
    return reasons.get(StatementState(row.standing), "is not signed by both sites yet")


def _save_statement(row: Statement, paper: SignedStatement) -> None:
    body, before = paper.statement, row.standing
    row.document, row.paper, row.standing = paper.wire(), paper, paper.standing
    if body.totals is not None:
        row.seconds, row.totals = body.settled.seconds, [total.wire() for total in body.totals]
        row.differences = sum(line.differs for line in body.lines)
    row.save()
    publish_live_update(LIVE)
    due = format_money_amounts(row.totals)
    if row.standing == StatementState.MARKED and paper.acts[0].initiated_by == row.site:
        title = f"{row.site_name} says that {due} is paid: please confirm"
    elif (
        before not in SIGNED
        and paper.is_fully_signed
        and (row.standing == StatementState.UNPAID or row.differences)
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
        Kind.STATEMENT,
        key=f"{row.pk} {row.standing}",
        title=title,
        text=text,
        path=format_statement_path(row),
    )
