"""A person's channels: adding and removing them, what each takes, and their encrypted addresses."""

import json
import re
import secrets
from collections.abc import Collection, Mapping
from datetime import datetime, timedelta
from typing import Final

from django.conf import settings
from django.db import transaction

from capabilities.config.numbers import NUMBERS
from capabilities.key import custody
from capabilities.models import Identity
from capabilities.rules.refusal import Reason, Refusal
from capabilities.selectors import get_site_context
from capabilities.services import get_api_token_key
from node.notices.models import Channel
from node.notices.rules.addresses import parse_channel_address, parse_scheme_list
from node.notices.rules.kinds import Kind, Way
from node.notices.rules.outbound import SECRET_BYTES, DeliveryTarget, format_signing_secret
from node.outside import OUTSIDE
from node.site.selectors import load_site_settings

PURPOSE: Final = b"dms:notice-channel:1"
NAME: Final = re.compile(r"[a-z0-9][a-z0-9-]{0,31}")
BUILT_IN: Final = (Way.BELL, Way.MAIL)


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
