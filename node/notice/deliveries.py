"""Deliveries of notices: which are due, and what follows a try.

A try is stored before it begins, with the time of the next one. A worker that dies in between therefore causes a
repeat with the same id, and never a loss.
"""

from __future__ import annotations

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
from node.notice.channels import channels_of, lacks, stored, target_of
from node.notice.models import Channel, Delivery, Notice
from node.notice.rules.kinds import Kind, Way
from node.notice.rules.letters import TEST, Answer, Letter, Target, pause_s
from node.notice.selectors import deliveries_of, kinds_for, live_group
from node.notice.services import SWEEP
from node.outside import OUTSIDE
from node.pages.live import changed
from node.selectors import own_site_name
from node.site.selectors import site_address
from node.wake import NETWORK, wake

Sender = Callable[[Way, Target, Letter], Answer]
ROUTED_AT_ONCE: Final = 100
ANSWER_MAX: Final = 400
WAITING, DELIVERED, FAILED = Delivery.State.WAITING, Delivery.State.DELIVERED, Delivery.State.FAILED
# Without a limit, the test button would send requests to any public address as fast as a script can press it.
BY_HAND: Final = SharedBuckets("notice-tests", 1 / 10, NUMBERS.notice_tests_burst)


def notices_route() -> None:
    """Give each new notice to the channels that take it."""
    fresh = Notice.objects.filter(routed=False).select_related("to__user").order_by("pk")
    while notices := list(fresh[:ROUTED_AT_ONCE]):
        rows: list[Delivery] = []
        for person in {notice.to for notice in notices}:
            kinds = kinds_for(person)
            theirs = [one for one in notices if one.to == person and one.kind in kinds]
            for channel in channels_of(person) if theirs else ():
                chosen = [one for one in theirs if channel.wants(Kind(one.kind))]
                if chosen and channel.way != Way.BELL and not lacks(channel):
                    row = stored(channel)
                    rows += [Delivery(channel=row, notice=one, uid=one.uid) for one in chosen]
        with transaction.atomic():
            Delivery.objects.bulk_create(rows, ignore_conflicts=True)
            Notice.objects.filter(pk__in=[one.pk for one in notices]).update(routed=True)


def _due(now: datetime) -> QuerySet[Delivery]:
    return Delivery.objects.filter(state=WAITING, due_at__lte=now)


def channels_due(now: datetime) -> list[int]:
    """Return the keys of the channels that have something to send."""
    return list(_due(now).order_by().values_list("channel", flat=True).distinct())


def deliver_next(channel_pk: int, send: Sender) -> bool:
    """Try one due delivery of a channel. Return whether there was one."""
    now = timezone.now()
    rows = _due(now).filter(channel=channel_pk).select_related("notice", "channel__owner__user")
    # One that the receiver always refuses must not stand before the others.
    row = rows.order_by("tries", "pk").first()
    if row is None:
        return False
    try:
        target = _allowed_target(row, now)
    except Refusal as refusal:
        _store(row, state=FAILED, answer=refusal.detail[:ANSWER_MAX])
        return True
    tries = row.tries + 1
    again_at = now + timedelta(seconds=NUMBERS.notice_timeout_s + pause_s(tries))
    if rows.filter(pk=row.pk, tries=row.tries).update(tries=tries, tried_at=now, due_at=again_at):
        row.tries = tries
        _answered(row, send(Way(row.channel.way), target, _letter(row)), timezone.now())
    return True


def _allowed_target(row: Delivery, now: datetime) -> Target:
    kinds = kinds_for(row.channel.owner)
    if row.channel.owner.is_disabled or not (row.notice.kind in kinds if row.notice else kinds):
        raise Refusal("not_authorized", "your right to this notice has ended", status=403)
    return target_of(row.channel, now)


def _letter(row: Delivery) -> Letter:
    notice = row.notice or Notice(
        kind=TEST,
        title="A test",
        text=f"Notices reach you through the channel {row.channel}.",
        path="/notices/channels/",
        created_at=row.asked_at,
    )
    address = site_address() or next(iter(OUTSIDE.site_urls()), "")
    return Letter(
        id=str(row.uid),
        kind=notice.kind,
        title=notice.title,
        text=notice.text,
        url=address + notice.path if address and notice.path else "",
        site=own_site_name(),
        to=row.channel.owner.name,
        at=notice.created_at,
        trouble=row.notice is not None and notice.about.trouble,
    )


@transaction.atomic
def _answered(row: Delivery, answer: Answer, now: datetime) -> None:
    again_at = now + timedelta(seconds=pause_s(row.tries, answer.wait_s))
    waited_s = (now - row.asked_at).total_seconds()
    # Somebody waits for the outcome of a test, so it has one try.
    last = answer.gone or answer.final or row.notice is None or waited_s >= NUMBERS.notice_patience_s
    state = DELIVERED if answer.taken else FAILED if last else WAITING
    _store(row, state=state, answer=answer.said[:ANSWER_MAX], due_at=again_at)
    repeats = Delivery.objects.filter(channel=row.channel_id, state=WAITING, tries__gt=0)
    if answer.taken:
        repeats.update(due_at=now)  # the receiver is back
    elif answer.gone:
        Channel.objects.filter(pk=row.channel_id).update(on=False)


def _store(row: Delivery, **values: object) -> None:
    # The channel may have been removed during the try, and the row with it.
    Delivery.objects.filter(pk=row.pk).update(**values)
    changed(live_group(row.channel.owner_id))


def send_test(channel: Channel, now: datetime) -> Delivery:
    """Send a test through a channel. Raises Refusal if the channel cannot send."""
    if channel.way == Way.BELL:
        raise Refusal(
            "wrong_channel", "the bell sends nothing", status=409, hint="test mail or an added channel"
        )
    _by_hand(channel, now)
    with transaction.atomic():
        wake(SWEEP, queue=NETWORK)
        return Delivery.objects.create(channel=channel, asked_at=now, due_at=now)


def delivery_repeat(person: Identity, pk: int, now: datetime) -> Delivery:
    """Send one of the person's deliveries again at once, with the same id. Raises Refusal."""
    row = deliveries_of(person).filter(pk=pk).first()
    if row is None:
        raise Refusal(
            "not_found", f"you have no delivery {pk}", status=404, hint="the log of deliveries has the ids"
        )
    _by_hand(row.channel, now)
    with transaction.atomic():
        _store(row, state=WAITING, asked_at=now, due_at=now)
        wake(SWEEP, queue=NETWORK)
    row.refresh_from_db()
    return row


def _by_hand(channel: Channel, now: datetime) -> None:
    target_of(channel, now)
    if BY_HAND.spend(str(channel.owner_id), needs=1) is None:
        raise Refusal("too_many_tests", "you have sent many by hand", status=429, hint="wait ten seconds")
