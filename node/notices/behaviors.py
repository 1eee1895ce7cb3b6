"""Behaviors for a person's own notices, channels and deliveries."""

from datetime import datetime

from pydantic import Field

from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from node.actors.registry import Call, behavior
from node.actors.rules.message import Empty, Message
from node.notices import channels, selectors, services
from node.notices import channels as deliveries
from node.notices.models import Channel, Delivery
from node.notices.rules import NOTICE_KIND_INFO, Kind, Way

LIST, READ = "/dms/notice/list", "/dms/notice/read"
CHANNEL, DELIVERY = "/dms/notice/channel", "/dms/notice/delivery"


class NoticeListRequest(Message):
    """A part of the list, which begins with the newest."""

    unread: bool = Field(False, alias="Unread", description="Only those that are not read.")
    offset: int = Field(0, alias="Offset", ge=0, le=1_000_000)
    limit: int = Field(50, alias="Limit", ge=1, le=1_000)


class NoticeEntry(Message):
    """A notice."""

    id: int = Field(alias="ID")
    kind: str = Field(alias="Kind")
    title: str = Field(alias="Title")
    text: str = Field(alias="Text")
    path: str = Field(alias="Path", description="The page of this site that says more.")
    created_at: datetime = Field(alias="CreatedAt")
    read: bool = Field(alias="Read")


class NoticeListResponse(Message):
    """Notices, and how many there are."""

    notices: list[NoticeEntry] = Field(alias="Notices")
    total: int = Field(alias="Total")
    unread: int = Field(alias="Unread")


class NoticeReadRequest(Message):
    """The notices to mark."""

    ids: list[int] = Field(default_factory=list, alias="IDs", max_length=1_000, description="Empty: all.")


class NoticeReadResponse(Message):
    """The number of notices that were not read before."""

    marked: int = Field(alias="Marked")


class ChannelRequest(Message):
    """One of the caller's channels."""

    name: str = Field(alias="Name", max_length=100, description="bell, mail, or the name of an added one.")


class ChannelAddRequest(Message):
    """A new channel."""

    name: str = Field(alias="Name", max_length=100)
    address: str = Field(
        alias="SecretURL",
        description="https://.. for a webhook, or an address of Apprise. No response repeats it.",
    )
    kinds: list[Kind] | None = Field(
        None, alias="Kinds", description="The kinds that it takes. Default: all."
    )


class ChannelSetRequest(ChannelRequest):
    """The changes of a channel. A field that is left out keeps its value."""

    kinds: list[Kind] | None = Field(None, alias="Kinds", description="The kinds that it takes.")
    on: bool | None = Field(None, alias="On", description="A channel that is off sends nothing.")


class ChannelEntry(Message):
    """A channel without its secrets."""

    name: str = Field(alias="Name")
    way: Way = Field(alias="Way")
    shown: str = Field(alias="Shown", description="The mailbox, or the beginning of the address.")
    kinds: list[Kind] = Field(alias="Kinds")
    on: bool = Field(alias="On")
    lacks: str = Field(alias="Lacks", description="Why it sends nothing; empty if it can send.")


class ChannelSecretResponse(ChannelEntry):
    """A channel with its signing secret, which only this response shows."""

    secret: str = Field(alias="Secret", description="Empty unless it is a webhook.")


class ChannelListResponse(Message):
    """The caller's channels, and what the caller can choose."""

    channels: list[ChannelEntry] = Field(alias="Channels")
    kinds: dict[str, str] = Field(alias="Kinds", description="The kinds that the caller can get, in words.")
    schemes: list[str] = Field(
        alias="Schemes", description="The schemes of Apprise that are allowed; * is all."
    )


class DeliveryListRequest(Message):
    """A part of the log, which begins with the newest."""

    name: str = Field("", alias="Name", max_length=100, description="Only those of this channel.")
    offset: int = Field(0, alias="Offset", ge=0, le=1_000_000)
    limit: int = Field(50, alias="Limit", ge=1, le=1_000)


class DeliveryRequest(Message):
    """One of the caller's deliveries."""

    id: int = Field(alias="ID")


class DeliveryEntry(Message):
    """A notice on its way through one channel."""

    id: int = Field(alias="ID")
    message_id: str = Field(alias="MessageID", description="The id that the receiver sees.")
    channel: str = Field(alias="Channel")
    title: str = Field(alias="Title")
    state: str = Field(alias="State", description="waiting, delivered or failed.")
    tries: int = Field(alias="Tries")
    answer: str = Field(alias="Answer", description="The outcome of the last try.")
    tried_at: datetime | None = Field(None, alias="TriedAt")
    due_at: datetime | None = Field(None, alias="DueAt", description="The time of the next try.")


class DeliveryListResponse(Message):
    """Deliveries, and how many there are."""

    deliveries: list[DeliveryEntry] = Field(alias="Deliveries")
    total: int = Field(alias="Total")


def _build_channel_entry(row: Channel, person: Identity) -> ChannelEntry:
    return ChannelEntry(
        name=row.name,
        way=Way(row.way),
        shown=channels.get_email_address(person) if row.way == Way.MAIL else row.shown,
        kinds=[kind for kind in selectors.list_allowed_notice_kinds(person) if row.accepts_kind(kind)],
        on=row.on,
        lacks=channels.describe_channel_problem(row),
    )


def _build_delivery_entry(row: Delivery) -> DeliveryEntry:
    return DeliveryEntry(
        id=row.pk,
        message_id=str(row.uid),
        channel=row.channel.name,
        title=str(row),
        state=row.state,
        tries=row.tries,
        answer=row.answer,
        tried_at=row.tried_at,
        due_at=row.due_at if row.state == Delivery.State.WAITING else None,
    )


def _build_kind_choices(person: Identity, kinds: list[Kind] | None) -> dict[Kind, bool]:
    """Return a choice for each kind that the person can get. The others keep their default for a later role."""
    if kinds is None:
        return {}
    possible = selectors.list_allowed_notice_kinds(person)
    if beyond := [kind for kind in kinds if kind not in possible]:
        raise Refusal(
            "not_authorized",
            f"only operators get notices of the kind {beyond[0]}",
            status=403,
            hint=f"choose from {', '.join(possible)}",
        )
    return {kind: kind in kinds for kind in possible}


@behavior(LIST, request=NoticeListRequest, response=NoticeListResponse)
def notice_list(call: Call, request: NoticeListRequest) -> NoticeListResponse:
    """List the caller's notices, newest first."""
    unread = selectors.list_unread_notices(call.invoker)
    rows = unread if request.unread else selectors.list_notices(call.invoker)
    entries = [
        NoticeEntry(
            id=row.pk,
            kind=row.kind,
            title=row.title,
            text=row.text,
            path=row.path,
            created_at=row.created_at,
            read=row.read_at is not None,
        )
        for row in rows[request.offset : request.offset + request.limit]
    ]
    return NoticeListResponse(notices=entries, total=rows.count(), unread=unread.count())


@behavior(
    READ, request=NoticeReadRequest, response=NoticeReadResponse, changes=True, audit="mark notices as read"
)
def notice_read(call: Call, request: NoticeReadRequest) -> NoticeReadResponse:
    """Mark notices of the caller as read."""
    rows = selectors.list_notices(call.invoker)
    chosen = (
        rows.filter(pk__in=[notice_id for notice_id in request.ids if 0 < notice_id < 2**63])
        if request.ids
        else rows
    )
    return NoticeReadResponse(marked=services.mark_notices_read(call.invoker, chosen, call.now))


@behavior(f"{CHANNEL}/list", request=Empty, response=ChannelListResponse)
def channel_list(call: Call, request: Empty) -> ChannelListResponse:
    """List the caller's channels with the kinds of notices that each takes."""
    person = call.invoker
    schemes = channels.list_allowed_apprise_schemes(person)
    return ChannelListResponse(
        channels=[_build_channel_entry(row, person) for row in channels.list_notice_channels(person)],
        kinds={kind: NOTICE_KIND_INFO[kind].label for kind in selectors.list_allowed_notice_kinds(person)},
        schemes=["*"] if schemes is None else schemes,
    )


@behavior(
    f"{CHANNEL}/add",
    request=ChannelAddRequest,
    response=ChannelSecretResponse,
    changes=True,
    audit="add the channel {Name} for notices",
)
def channel_add(call: Call, request: ChannelAddRequest) -> ChannelSecretResponse:
    """Add a webhook or a service of Apprise to the caller's channels."""
    choices = _build_kind_choices(call.invoker, request.kinds)
    row, secret = channels.add_notice_channel(call.invoker, request.name, request.address, choices)
    return ChannelSecretResponse(**dict(_build_channel_entry(row, call.invoker)), secret=secret)


@behavior(
    f"{CHANNEL}/set",
    request=ChannelSetRequest,
    response=ChannelEntry,
    changes=True,
    audit="change the channel {Name} for notices",
)
def channel_set(call: Call, request: ChannelSetRequest) -> ChannelEntry:
    """Choose the kinds of notices that a channel takes, or switch it on or off."""
    choices = _build_kind_choices(call.invoker, request.kinds)
    row = channels.get_notice_channel(call.invoker, request.name)
    channels.update_channel_choices(row, choices, on=request.on)
    return _build_channel_entry(row, call.invoker)


@behavior(
    f"{CHANNEL}/renew",
    request=ChannelRequest,
    response=ChannelSecretResponse,
    changes=True,
    audit="renew the signing secret of the channel {Name}",
)
def channel_renew(call: Call, request: ChannelRequest) -> ChannelSecretResponse:
    """Give a webhook a new signing secret. The former one also signs for a day."""
    row = channels.get_notice_channel(call.invoker, request.name)
    secret = channels.renew_channel_secret(row, call.now)
    return ChannelSecretResponse(**dict(_build_channel_entry(row, call.invoker)), secret=secret)


@behavior(
    f"{CHANNEL}/remove",
    request=ChannelRequest,
    response=ChannelEntry,
    changes=True,
    audit="remove the channel {Name} for notices",
)
def channel_remove(call: Call, request: ChannelRequest) -> ChannelEntry:
    """Remove a channel with its deliveries, also those that wait."""
    row = channels.get_notice_channel(call.invoker, request.name)
    channels.remove_notice_channel(row)
    return _build_channel_entry(row, call.invoker)


@behavior(
    f"{CHANNEL}/test",
    request=ChannelRequest,
    response=DeliveryEntry,
    changes=True,
    audit="test the channel {Name} for notices",
)
def channel_test(call: Call, request: ChannelRequest) -> DeliveryEntry:
    """Send a test through a channel. The log of deliveries gets its outcome."""
    return _build_delivery_entry(
        deliveries.send_test_notice(channels.get_notice_channel(call.invoker, request.name), call.now)
    )


@behavior(f"{DELIVERY}/list", request=DeliveryListRequest, response=DeliveryListResponse)
def delivery_list(call: Call, request: DeliveryListRequest) -> DeliveryListResponse:
    """List the deliveries of the caller's notices, newest first."""
    rows = selectors.list_deliveries(call.invoker)
    if request.name:
        rows = rows.filter(channel=channels.get_notice_channel(call.invoker, request.name))
    page = rows[request.offset : request.offset + request.limit]
    return DeliveryListResponse(deliveries=[_build_delivery_entry(row) for row in page], total=rows.count())


@behavior(
    f"{DELIVERY}/again",
    request=DeliveryRequest,
    response=DeliveryEntry,
    changes=True,
    audit="send a notice again",
)
def delivery_again(call: Call, request: DeliveryRequest) -> DeliveryEntry:
    """Send a delivery again at once, with the same id."""
    return _build_delivery_entry(deliveries.repeat_delivery(call.invoker, request.id, call.now))
