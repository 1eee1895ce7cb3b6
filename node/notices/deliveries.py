"""Deliveries of notices: which are due, and what follows a try.

A try is stored before it begins, with the time of the next one. A worker that dies in between therefore causes a
repeat with the same id, and never a loss.
"""

from collections.abc import Callable
from datetime import datetime, timedelta
from typing import Final

from django.db import transaction
from django.db.models import QuerySet
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.limits.buckets import SharedBuckets
from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from node.notices.channels import (
    describe_channel_problem,
    ensure_channel_row,
    list_notice_channels,
    resolve_delivery_target,
)
from node.notices.models import Channel, Delivery, Notice
from node.notices.rules.kinds import Kind, Way
from node.notices.rules.outbound import (
    TEST,
    DeliveryOutcome,
    DeliveryTarget,
    OutboundNotice,
    compute_delivery_backoff_s,
)
from node.notices.selectors import (
    format_notices_group,
    list_allowed_notice_kinds,
    list_deliveries,
    list_notices,
)
from node.notices.services import SWEEP
from node.outside import OUTSIDE
from node.pages.live import publish_live_update
from node.selectors import get_own_site_name
from node.site.selectors import get_site_address
from node.wake import NETWORK_QUEUE, enqueue_on_commit

Sender = Callable[[Way, DeliveryTarget, OutboundNotice], DeliveryOutcome]
ROUTED_AT_ONCE: Final = 100
ANSWER_MAX: Final = 400
WAITING, DELIVERED, FAILED = Delivery.State.WAITING, Delivery.State.DELIVERED, Delivery.State.FAILED
# Without a limit, the test button would send requests to any public address as fast as a script can press it.
MANUAL_SEND_BUCKETS: Final = SharedBuckets("notice-tests", 1 / 10, NUMBERS.notice_tests_burst)


def route_new_notices() -> None:
    """Give each new notice to the channels that take it."""
    fresh = Notice.objects.filter(routed=False).select_related("to__user").order_by("pk")
    while notices := list(fresh[:ROUTED_AT_ONCE]):
        rows: list[Delivery] = []
        for person in {notice.to for notice in notices}:
            kinds = list_allowed_notice_kinds(person)
            own_notices = [
                new_notice for new_notice in notices if new_notice.to == person and new_notice.kind in kinds
            ]
            for channel in list_notice_channels(person) if own_notices else ():
                chosen = [
                    new_notice for new_notice in own_notices if channel.accepts_kind(Kind(new_notice.kind))
                ]
                if chosen and channel.way != Way.BELL and not describe_channel_problem(channel):
                    row = ensure_channel_row(channel)
                    rows += [
                        Delivery(channel=row, notice=new_notice, uid=new_notice.uid) for new_notice in chosen
                    ]
        with transaction.atomic():
            Delivery.objects.bulk_create(rows, ignore_conflicts=True)
            Notice.objects.filter(pk__in=[new_notice.pk for new_notice in notices]).update(routed=True)


def _list_due_deliveries(now: datetime) -> QuerySet[Delivery]:
    return Delivery.objects.filter(state=WAITING, due_at__lte=now)


def list_due_channel_ids(now: datetime) -> list[int]:
    """Return the keys of the channels that have something to send."""
    return list(_list_due_deliveries(now).order_by().values_list("channel", flat=True).distinct())


def deliver_next_notice(channel_pk: int, send: Sender) -> bool:
    """Try one due delivery of a channel. Return whether there was one."""
    now = timezone.now()
    rows = (
        _list_due_deliveries(now).filter(channel=channel_pk).select_related("notice", "channel__owner__user")
    )
    # One that the receiver always refuses must not stand before the others.
    row = rows.order_by("tries", "pk").first()
    if row is None:
        return False
    try:
        target = _require_allowed_target(row, now)
    except Refusal as refusal:
        _update_delivery(row, state=FAILED, answer=refusal.detail[:ANSWER_MAX])
        return True
    tries = row.tries + 1
    again_at = now + timedelta(seconds=NUMBERS.notice_timeout_s + compute_delivery_backoff_s(tries))
    if rows.filter(pk=row.pk, tries=row.tries).update(tries=tries, tried_at=now, due_at=again_at):
        row.tries = tries
        _record_attempt(row, send(Way(row.channel.way), target, _build_message(row)), timezone.now())
    return True


def _require_allowed_target(row: Delivery, now: datetime) -> DeliveryTarget:
    person = row.channel.owner
    if row.notice_id is None:
        is_allowed = bool(list_allowed_notice_kinds(person))
    else:
        is_allowed = list_notices(person).filter(pk=row.notice_id).exists()
    if person.is_disabled or not is_allowed:
        raise Refusal("not_authorized", "your right to this notice has ended", status=403)
    return resolve_delivery_target(row.channel, now)


def _build_message(row: Delivery) -> OutboundNotice:
    notice = row.notice or Notice(
        kind=TEST,
        title="A test",
        text=f"Notices reach you through the channel {row.channel}.",
        path="/notices/channels/",
        created_at=row.asked_at,
    )
    address = get_site_address() or next(iter(OUTSIDE.site_urls()), "")
    return OutboundNotice(
        id=str(row.uid),
        kind=notice.kind,
        title=notice.title,
        text=notice.text,
        url=address + notice.path if address and notice.path else "",
        site=get_own_site_name(),
        to=row.channel.owner.name,
        at=notice.created_at,
        trouble=row.notice is not None and notice.about.needs_attention,
    )


@transaction.atomic
def _record_attempt(row: Delivery, outcome: DeliveryOutcome, now: datetime) -> None:
    again_at = now + timedelta(seconds=compute_delivery_backoff_s(row.tries, outcome.wait_s))
    waited_s = (now - row.asked_at).total_seconds()
    # Somebody waits for the outcome of a test, so it has one try.
    last = outcome.gone or outcome.final or row.notice is None or waited_s >= NUMBERS.notice_patience_s
    state = DELIVERED if outcome.taken else FAILED if last else WAITING
    _update_delivery(row, state=state, answer=outcome.said[:ANSWER_MAX], due_at=again_at)
    repeats = Delivery.objects.filter(channel=row.channel_id, state=WAITING, tries__gt=0)
    if outcome.taken:
        repeats.update(due_at=now)  # the receiver is back
    elif outcome.gone:
        Channel.objects.filter(pk=row.channel_id).update(on=False)


def _update_delivery(row: Delivery, **values: object) -> None:
    # The channel may have been removed during the try, and the row with it.
    Delivery.objects.filter(pk=row.pk).update(**values)
    publish_live_update(format_notices_group(row.channel.owner_id))


def send_test_notice(channel: Channel, now: datetime) -> Delivery:
    """Send a test through a channel. Raises Refusal if the channel cannot send."""
    if channel.way == Way.BELL:
        raise Refusal(
            "wrong_channel", "the bell sends nothing", status=409, hint="test mail or an added channel"
        )
    _require_manual_send_allowed(channel, now)
    with transaction.atomic():
        enqueue_on_commit(SWEEP, queue=NETWORK_QUEUE)
        return Delivery.objects.create(channel=channel, asked_at=now, due_at=now)


def repeat_delivery(person: Identity, pk: int, now: datetime) -> Delivery:
    """Send one of the person's deliveries again at once, with the same id. Raises Refusal."""
    row = list_deliveries(person).filter(pk=pk).first()
    if row is None:
        raise Refusal(
            "not_found", f"you have no delivery {pk}", status=404, hint="the log of deliveries has the ids"
        )
    _require_manual_send_allowed(row.channel, now)
    with transaction.atomic():
        _update_delivery(row, state=WAITING, asked_at=now, due_at=now)
        enqueue_on_commit(SWEEP, queue=NETWORK_QUEUE)
    row.refresh_from_db()
    return row


def _require_manual_send_allowed(channel: Channel, now: datetime) -> None:
    resolve_delivery_target(channel, now)
    if MANUAL_SEND_BUCKETS.spend(str(channel.owner_id), needs=1) is None:
        raise Refusal("too_many_tests", "you have sent many by hand", status=429, hint="wait ten seconds")
