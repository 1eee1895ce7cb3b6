"""A person's channels with their encrypted addresses, and the deliveries of notices to them.

Each try of a delivery is stored before it begins, with the time of the next one. A worker that dies in between
therefore causes a repeat with the same id, and never a loss.
"""

import json
import re
import secrets
from collections.abc import Callable, Collection, Mapping
from datetime import datetime, timedelta
from typing import Final

from django.conf import settings
from django.db import transaction
from django.db.models import QuerySet
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.key import custody
from capabilities.limits.buckets import SharedBuckets
from capabilities.models import Identity
from capabilities.rules.refusal import Reason, Refusal
from capabilities.selectors import get_site_context
from capabilities.services import get_api_token_key
from node.notices.models import Channel, Delivery, Notice
from node.notices.rules import (
    SECRET_BYTES,
    TEST,
    DeliveryOutcome,
    DeliveryTarget,
    Kind,
    OutboundNotice,
    Way,
    compute_delivery_backoff_s,
    format_signing_secret,
    parse_channel_address,
    parse_scheme_list,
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
from node.site.selectors import get_site_address, load_site_settings
from node.wake import NETWORK_QUEUE, enqueue_on_commit

PURPOSE: Final = b"dms:notice-channel:1"
NAME: Final = re.compile(r"[a-z0-9][a-z0-9-]{0,31}")
BUILT_IN: Final = (Way.BELL, Way.MAIL)

Sender = Callable[[Way, DeliveryTarget, OutboundNotice], DeliveryOutcome]
ROUTED_AT_ONCE: Final = 100
ANSWER_MAX: Final = 400
WAITING, DELIVERED, FAILED = Delivery.State.WAITING, Delivery.State.DELIVERED, Delivery.State.FAILED
# Without a limit, the test button would send requests to any public address as fast as a script can press it.
MANUAL_SEND_BUCKETS: Final = SharedBuckets("notice-tests", 1 / 10, NUMBERS.notice_tests_burst)


def list_notice_channels(person: Identity) -> list[Channel]:
    """Return the bell, mail, and the channels that the person has added. The first two may have no row yet."""
    if person.user_id is None:
        raise Refusal(
            "no_account",
            f"{person} has no account here, and therefore gets no notices",
            status=409,
            hint="log in as a person",
        )
    rows = {row.name: row for row in Channel.objects.filter(owner=person)}
    usual = {transport.value: Channel(owner=person, name=transport, way=transport) for transport in BUILT_IN}
    return list((usual | rows).values())


def get_notice_channel(person: Identity, name: str) -> Channel:
    """Return the row of one of the person's channels. Raises Refusal."""
    channels = list_notice_channels(person)
    for channel in channels:
        if channel.name == name:
            return ensure_channel_row(channel)
    raise Refusal(
        "not_found",
        f"you have no channel {name[:40]!r}",
        status=404,
        hint=f"yours are {', '.join(existing.name for existing in channels)}",
    )


def ensure_channel_row(channel: Channel) -> Channel:
    """Return the channel with a row."""
    if channel.pk:
        return channel
    return Channel.objects.get_or_create(owner=channel.owner, name=channel.name, way=channel.way)[0]


def list_allowed_apprise_schemes(person: Identity) -> list[str] | None:
    """Return the schemes of Apprise that the person may use; None for an administrator, who may use all."""
    if person.did in get_site_context().roots:
        return None
    return parse_scheme_list(settings.DMS_APPRISE_SCHEMES or load_site_settings().apprise_schemes)


def add_notice_channel(
    person: Identity, name: str, address: str, choices: Mapping[Kind, bool]
) -> tuple[Channel, str]:
    """Add a webhook or a service of Apprise. Return it with its signing secret, which only a webhook has."""
    if not NAME.fullmatch(name):
        raise _build_name_refusal(
            "the name is not valid", "use up to 32 small letters, digits and hyphens", 422
        )
    parsed = parse_channel_address(address, list_allowed_apprise_schemes(person))
    signing = (_generate_secret(),) if parsed.way == Way.WEBHOOK else ()
    with transaction.atomic():
        # The person's row is the lock: two requests at once must not both take the last place, or the same name.
        Identity.objects.select_for_update(no_key=True).get(pk=person.pk)
        channels = list_notice_channels(person)
        if name in {existing.name for existing in channels}:
            raise _build_name_refusal(f"you already have a channel {name}", "choose another name", 409)
        if len(channels) - len(BUILT_IN) >= NUMBERS.notice_channels_max:
            raise Refusal(
                "too_many_channels",
                f"a person may add {NUMBERS.notice_channels_max} channels",
                status=409,
                hint="remove one first",
            )
        channel = Channel.objects.create(
            owner=person,
            name=name,
            way=parsed.way,
            shown=parsed.shown,
            choices=choices,
            sealed=_seal_target(DeliveryTarget(parsed.text, signing)),
            made_with=get_api_token_key(person),
        )
    return channel, "".join(signing)


def update_channel_choices(channel: Channel, choices: Mapping[Kind, bool], *, on: bool | None = None) -> None:
    """Change whether the channel takes these kinds, and whether it is on."""
    channel.choices |= choices
    channel.on = channel.on if on is None else on
    channel.save(update_fields=["choices", "on"])


def renew_channel_secret(channel: Channel, now: datetime) -> str:
    """Give a webhook a new signing secret, and return it. The former one also signs for a while."""
    _require_transport(channel, [Way.WEBHOOK], "has no signing secret", "only webhooks are signed")
    former, secret = _unseal_target(channel), _generate_secret()
    channel.sealed, channel.renewed_at = (
        _seal_target(DeliveryTarget(former.address, (secret, former.secrets[0]))),
        now,
    )
    channel.save(update_fields=["sealed", "renewed_at"])
    return secret


def remove_notice_channel(channel: Channel) -> None:
    """Remove a channel with its deliveries."""
    _require_transport(channel, [Way.WEBHOOK, Way.APPRISE], "cannot be removed", "switch it off instead")
    channel.delete()


def describe_channel_problem(channel: Channel) -> str:
    """Return why the channel sends nothing; empty if it can."""
    if not channel.on:
        return "the channel is switched off"
    if channel.way == Way.MAIL and not OUTSIDE.mail_sender():
        return "this site has no mail server"
    if channel.way == Way.MAIL and not get_email_address(channel.owner):
        return "your account has no e-mail address"
    return ""


def get_email_address(person: Identity) -> str:
    """Return the address of the person's account."""
    return person.user.email if person.user else ""


def resolve_delivery_target(channel: Channel, now: datetime) -> DeliveryTarget:
    """Return where the channel's deliveries go now. Raises Refusal if it may not send any."""
    if reason := describe_channel_problem(channel):
        raise Refusal("channel_closed", reason, status=409)
    if channel.way == Way.MAIL:
        return DeliveryTarget(get_email_address(channel.owner))
    target = _unseal_target(channel)
    # The list of schemes, or the person's role, may have changed since the channel was added.
    parse_channel_address(target.address, list_allowed_apprise_schemes(channel.owner))
    overlap = timedelta(seconds=NUMBERS.notice_former_secret_s)
    both = channel.renewed_at is not None and now < channel.renewed_at + overlap
    return target if both else DeliveryTarget(target.address, target.secrets[:1])


def _require_transport(channel: Channel, transports: Collection[Way], problem: str, hint: str) -> None:
    if channel.way not in transports:
        raise Refusal("wrong_channel", f"the channel {channel} {problem}", status=409, hint=hint)


def _build_name_refusal(message: str, hint: str, status: int) -> Refusal:
    reason = Reason("name", message, "Name", hint=hint)
    return Refusal("invalid_name", message, status=status, hint=hint, reasons=(reason,))


def _generate_secret() -> str:
    return format_signing_secret(secrets.token_bytes(SECRET_BYTES))


def _seal_target(target: DeliveryTarget) -> bytes:
    return custody.seal_secret(json.dumps([target.address, *target.secrets]).encode(), PURPOSE)


def _unseal_target(channel: Channel) -> DeliveryTarget:
    address, *signing = json.loads(custody.unseal_secret(bytes(channel.sealed or b""), PURPOSE))
    return DeliveryTarget(address, tuple(signing))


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
