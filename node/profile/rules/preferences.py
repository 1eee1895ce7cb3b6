"""A node's preferences: policies that decide which work the node accepts.

A policy compares its setting with the facts of a request and returns the reasons to decline, none when it agrees.
`register` adds a policy: it can then be set, is shown, and takes part in bidding. `compare` asks all policies that
are set.
"""

import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from decimal import Decimal
from functools import partial
from typing import Any, Final, TypedDict
from zoneinfo import ZoneInfo

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Reason
from node.machines.rules.ports import OTHER_SITES, OWN_SITE, PortRange
from node.machines.rules.quantities import format_byte_size, format_cores
from node.machines.rules.resources import Resources, add_resources
from node.profile.rules.comparator import parse_weights
from node.profile.rules.money import InvalidSettingError, Money

DAYS: Final = ("mon", "tue", "wed", "thu", "fri", "sat", "sun")
LIST_MAX: Final = 1_000
LOCK_MAX_S: Final = 300.0
NOTICE_S: Final = 900.0
# The preference that gives the hours in which others than the node's owners may use it.
GUEST_HOURS: Final = "guest_hours"
# The preference that weighs the parts of the capability comparator, for what this node places.
PREFER: Final = "prefer"
# The preference that ends work which leaves its GPUs idle.
IDLE_GPUS: Final = "idle_gpus"
# The default and the longest `sleep_after` of the services with GPUs that this node places.
GPU_SLEEP, GPU_SLEEP_MAX = "gpu_sleep_after", "gpu_sleep_after_max"
# The preference that gives the containers of this site's people the tight rights of guests.
CONTAINER_RIGHTS: Final = "container_rights"
# The preference with which a node runs work of guests only under a contract. It has the original's name.
CONTRACTS: Final = "require_contracts_for_deployment"
# The preference with which guests leave a GPU whenever the machine's owner uses it.
INTERRUPTIBLE: Final = "interruptible"
# The preference that blocks sleep while work runs. It is missing until the owner has decided.
KEEP_AWAKE: Final = "keep_awake"
GUEST_GRACE, OFFLINE_DAYS = "guest_grace", "offline_days"
GUEST_GRACE_S: Final = 60.0
# The preference that limits the file transfers of all guests together, in Mbit/s.
GUEST_MBITS: Final = "guest_mbits"
DEFAULT, TIGHT = "default", "tight"
IDLE_MAX_H: Final = 720.0
_CLOCK = re.compile(r"([01][0-9]|2[0-3]):([0-5][0-9])|24:00")
_DID = re.compile(r"did:[a-z0-9]+:\S{1,250}")


Span = TypedDict("Span", {"days": list[str], "from": str, "to": str})


class Hours(TypedDict, total=False):
    """Opening hours, or those of guests. Each span has `days`, `from` and `to`."""

    zone: str
    open: list[Span]
    own: list[str]
    notice_s: float


class Preferences(TypedDict, total=False):
    """The preferences of a node, under the names of their policies."""

    executors: list[str]
    owner_share: float
    min_price: dict[str, str]
    owners: dict[str, list[str]]
    opening_hours: Hours
    guest_hours: Hours
    lock_bids: float
    prefer: dict[str, float]
    idle_gpus: float
    gpu_sleep_after: float
    gpu_sleep_after_max: float
    container_rights: str
    require_contracts_for_deployment: bool
    ports_own_site: str
    ports_other_sites: str
    interruptible: bool
    keep_awake: bool
    guest_grace: float
    offline_days: float
    guest_mbits: float


@dataclass(frozen=True, slots=True, kw_only=True)
class WorkRequestFacts:
    """The facts of a request: its owner, the resources and executors it needs, what the owner uses here already, the
    price that the owner offers, and the time."""

    owner: str
    executors: frozenset[str]
    needed: Resources
    held: Resources = field(default_factory=Resources)
    onboarded: Resources = field(default_factory=Resources)
    offered: Money | None = None
    is_guest: bool = False
    under_contract: bool = False
    now: datetime


@dataclass(frozen=True, slots=True)
class Policy:
    """One kind of preference.

    `read` returns the setting in its final form or raises InvalidSettingError; `judge` gives reasons.

    `passing`: the policy may accept later what it declines now, so waiting can help.
    """

    name: str
    title: str
    read: Callable[[Any], Any]
    judge: Callable[[Any, WorkRequestFacts], Iterable[Reason]]
    passing: bool = False


POLICIES: dict[str, Policy] = {}
# Names that people write, with the former ones under which rows, answers and other sites still know these policies.
STORED_AS = {"owner_percent": "owner_share"}


def register(policy: Policy) -> Policy:
    """Add a policy. Raise ValueError when another one has its name."""
    if POLICIES.setdefault(policy.name, policy) is not policy:
        raise ValueError(f"two policies are called {policy.name}")
    return policy


def parse_preferences(settings: Mapping[str, object]) -> tuple[dict[str, Any], list[Reason]]:
    """Return the valid preferences in their final form, and a reason for each other one. Empty settings are left
    out."""
    parsed: dict[str, Any] = {}
    reasons = []
    for name, setting in settings.items():
        policy = POLICIES.get(name)
        path = f"Preferences.{name}"
        if policy is None:
            policy_names = ", ".join(POLICIES)
            reasons.append(
                Reason(
                    "preferences",
                    f"there is no preference {name[:60]!r}",
                    path,
                    hint=f"known: {policy_names}",
                )
            )
        elif setting not in (None, "", [], {}):
            try:
                parsed[name] = policy.read(setting)
            except InvalidSettingError as error:
                reasons.append(Reason(f"preferences.{name}", str(error), path))
    return parsed, reasons


def compare(settings: Mapping[str, object], facts: WorkRequestFacts, *, passing: bool = True) -> list[Reason]:
    """Return every reason why the node declines a request. Without `passing`: only reasons that waiting
    cannot remove."""
    reasons: list[Reason] = []
    for name, policy in POLICIES.items():
        if name in settings and (passing or not policy.passing):
            reasons += policy.judge(settings[name], facts)
    return reasons


def is_interruptible(preferences: Preferences) -> bool:
    """Say whether guests leave a GPU whenever the machine's owner uses it."""
    return preferences.get("interruptible", False)


def get_guest_grace_s(preferences: Preferences) -> float:
    """Return the longest time that guests have to stop when the machine is taken back."""
    return preferences.get("guest_grace", GUEST_GRACE_S)


def get_guest_bytes_per_s(preferences: Preferences) -> float:
    """Return the maximum rate of the file transfers of all guests together; 0 if there is no limit."""
    return preferences.get("guest_mbits", 0) * 1_000_000 / 8


def get_offline_limit_s(preferences: Preferences) -> float:
    """Return for how long the work of another site continues while that site is offline."""
    return preferences.get("offline_days", 0) * 86_400 or NUMBERS.job_orphaned_s


def _parse_string_list(value: Any, what: str) -> list[str]:
    if not isinstance(value, list) or not all(isinstance(item, str) and item for item in value):
        raise InvalidSettingError(f"write a list of {what}")
    if len(value) > LIST_MAX:
        raise InvalidSettingError(f"at most {LIST_MAX} {what} are possible")
    return list(dict.fromkeys(value))


def _read_executors(value: Any) -> list[str]:
    return _parse_string_list(value, "executors, such as docker")


def _judge_executors(allowed: list[str], facts: WorkRequestFacts) -> Iterable[Reason]:
    for executor in sorted(facts.executors - set(allowed)):
        yield Reason(
            "preferences.executors",
            f"the owner of this machine does not allow the executor {executor}",
            needed=executor,
            available=", ".join(allowed),
            hint=f"use {' or '.join(allowed)}",
        )


def _read_percent(value: Any) -> float:
    if isinstance(value, bool) or not isinstance(value, int | float) or not 0 < value <= 100:
        raise InvalidSettingError("write a percentage above 0, at most 100")
    return float(value)


def _judge_percent(percent: float, facts: WorkRequestFacts) -> Iterable[Reason]:
    total = add_resources(facts.held, facts.needed)
    for name, attribute, show in (
        ("cpu", "cpu_centicores", format_cores),
        ("ram", "ram_bytes", format_byte_size),
        ("disk", "disk_bytes", format_byte_size),
    ):
        limit = int(getattr(facts.onboarded, attribute) * Decimal(str(percent)) / 100)
        if getattr(total, attribute) > limit:
            yield Reason(
                "preferences.owner_share",
                f"{name}: one owner may use at most {percent:g} % of this machine",
                name,
                needed=show(getattr(total, attribute)),
                available=show(limit),
                hint=f"ask for {show(limit)} or less"
                if getattr(facts.needed, attribute) > limit
                else "ask for less, or stop some of your work here",
            )


def _read_price(value: Any) -> dict[str, str]:
    return Money.parse(value).document()


def _judge_price(setting: Mapping[str, str], facts: WorkRequestFacts) -> Iterable[Reason]:
    min_price = Money.parse(setting)
    offered = facts.offered
    if not min_price.amount or facts.under_contract:
        return
    if offered is None or offered.currency != min_price.currency or offered.amount < min_price.amount:
        yield Reason(
            "preferences.min_price",
            "the offered price is below the lowest price per hour of this machine",
            "metadata.price",
            needed=str(min_price),
            available=str(offered) if offered else "no price offered",
            hint=f'set it in the file: metadata: {{price: "{min_price}"}}',
        )


def _read_switch(value: Any) -> bool:
    if not isinstance(value, bool):
        raise InvalidSettingError("write true or false")
    return value


def _judge_contracts(required: bool, facts: WorkRequestFacts) -> Iterable[Reason]:
    if required and facts.is_guest and not facts.under_contract:
        yield Reason(
            f"preferences.{CONTRACTS}",
            "this machine runs the work of guests only under a contract, which only a site can sign",
            "contracts",
            hint="sign a contract with its site, and name that in the file: contracts: {NAME: {did: DID}}; "
            "without a site of your own, ask the machine's owner to lend without contracts",
        )


def _read_owners(value: Any) -> dict[str, list[str]]:
    if not isinstance(value, Mapping) or set(value) - {"allow", "deny"}:
        raise InvalidSettingError('write {"allow": [DIDs], "deny": [DIDs]}')
    owners = {}
    for key in ("allow", "deny"):
        dids = _parse_string_list(value.get(key) or [], "DIDs")
        if wrong := [did for did in dids if not _DID.fullmatch(did)]:
            raise InvalidSettingError(f"{key}: {wrong[0][:80]!r} is not a DID")
        owners[key] = dids
    return owners


def _judge_owners(setting: Mapping[str, list[str]], facts: WorkRequestFacts) -> Iterable[Reason]:
    denied = facts.owner in setting["deny"]
    if denied or (setting["allow"] and facts.owner not in setting["allow"]):
        yield Reason(
            "preferences.owners",
            "this machine does not accept work of this owner",
            available="this owner is denied" if denied else "only listed owners",
            needed=facts.owner,
            hint="ask the machine's owner",
        )


def _read_hours(value: Any) -> Hours:
    if not isinstance(value, Mapping) or set(value) - {"zone", "open"}:
        raise InvalidSettingError(
            'write {"zone": "Europe/Berlin", "open": [{"days": ["mon"], "from": "08:00", "to": "18:00"}]}'
        )
    zone = value.get("zone", "UTC")
    _parse_time_zone(zone)
    spans = value.get("open")
    if not isinstance(spans, list) or not spans or len(spans) > 50:
        raise InvalidSettingError("open must be a list of 1 to 50 periods")
    valid_spans: list[Span] = []
    for index, span in enumerate(spans):
        if not isinstance(span, Mapping) or set(span) - {"days", "from", "to"}:
            raise InvalidSettingError(f"open[{index}] may have the fields days, from and to")
        days = span.get("days", list(DAYS))
        if not isinstance(days, list) or not days or any(day not in DAYS for day in days):
            raise InvalidSettingError(f"open[{index}].days must be a list of some of {', '.join(DAYS)}")
        start, end = span.get("from", "00:00"), span.get("to", "24:00")
        for text in (start, end):
            if not isinstance(text, str) or not _CLOCK.fullmatch(text):
                raise InvalidSettingError(f"open[{index}]: times are written 08:00")
        if start in (end, "24:00"):
            raise InvalidSettingError(f"open[{index}]: the period has no length")
        valid_spans.append({"days": sorted(set(days), key=DAYS.index), "from": start, "to": end})
    return {"zone": zone, "open": valid_spans}


def _parse_time_zone(name: Any) -> ZoneInfo:
    try:
        return ZoneInfo(str(name))
    except KeyError, ValueError, OSError:
        raise InvalidSettingError(
            f"{str(name)[:60]!r} is not a time zone; write for example Europe/Berlin or UTC"
        ) from None


def _parse_minute_of_day(text: str) -> int:
    return int(text[:2]) * 60 + int(text[3:])


def is_within_hours(setting: Hours, now: datetime) -> bool:
    """Say whether `now` is in the opening hours. A period that ends before it begins goes over midnight."""
    local = now.astimezone(_parse_time_zone(setting["zone"]))
    minute, today = local.hour * 60 + local.minute, local.weekday()
    for span in setting["open"]:
        start, end = _parse_minute_of_day(span["from"]), _parse_minute_of_day(span["to"])
        days = {DAYS.index(day) for day in span["days"]}
        if start < end:
            if today in days and start <= minute < end:
                return True
        elif (today in days and minute >= start) or ((today - 1) % 7 in days and minute < end):
            return True
    return False


def find_next_opening(setting: Hours, now: datetime) -> datetime | None:
    """Return the next opening within eight days, None when there is none."""
    zone = _parse_time_zone(setting["zone"])
    starts = sorted({_parse_minute_of_day(span["from"]) for span in setting["open"]})
    local = now.astimezone(zone)
    for day in range(9):
        date = local.date() + timedelta(days=day)
        for start in starts:
            moment = datetime(date.year, date.month, date.day, start // 60, start % 60, tzinfo=zone)
            if moment > now and is_within_hours(setting, moment):
                return moment
    return None


def _judge_hours(setting: Hours, facts: WorkRequestFacts) -> Iterable[Reason]:
    if is_within_hours(setting, facts.now):
        return
    opening = find_next_opening(setting, facts.now)
    local = facts.now.astimezone(_parse_time_zone(setting["zone"]))
    yield Reason(
        "preferences.opening_hours",
        "outside the opening hours of this machine",
        needed=f"{opening:%a %H:%M} {setting['zone']}" if opening else "an opening hour",
        available=f"{local:%a %H:%M} {setting['zone']}",
        hint="deploy during the opening hours, or with --queue",
    )


def _read_guest_hours(value: Any) -> Hours:
    """Return the hours with `own`, whose work may always run, and `notice_s`."""
    if not isinstance(value, Mapping):
        raise InvalidSettingError(
            'write {"zone": "Europe/Berlin", "open": [{"from": "18:00", "to": "08:00"}], '
            '"own": [DIDs], "notice_s": 900}'
        )
    hours = _read_hours({key: value[key] for key in value if key not in ("own", "notice_s")})
    own = _parse_string_list(value.get("own") or [], "DIDs")
    if wrong := [did for did in own if not _DID.fullmatch(did)]:
        raise InvalidSettingError(f"own: {wrong[0][:80]!r} is not a DID")
    notice_s = value.get("notice_s", NOTICE_S)
    if isinstance(notice_s, bool) or not isinstance(notice_s, int | float) or not 0 <= notice_s <= 86_400:
        raise InvalidSettingError("notice_s: write seconds from 0 to 86400")
    return hours | {"own": own, "notice_s": float(notice_s)}


def is_bound_to_hours(setting: Hours, owner: str) -> bool:
    """Return whether the guest hours apply to the work of this owner."""
    return owner not in setting["own"]


def find_next_closing(setting: Hours, now: datetime) -> datetime | None:
    """Return `now` outside of the hours, else their next end within eight days, None when there is none."""
    if not is_within_hours(setting, now):
        return now
    zone = _parse_time_zone(setting["zone"])
    ends = sorted({_parse_minute_of_day(span["to"]) % 1_440 for span in setting["open"]})
    local = now.astimezone(zone)
    for day in range(9):
        date = local.date() + timedelta(days=day)
        for end in ends:
            moment = datetime(date.year, date.month, date.day, end // 60, end % 60, tzinfo=zone)
            if moment > now and not is_within_hours(setting, moment):
                return moment
    return None


def _judge_guest_hours(setting: Hours, facts: WorkRequestFacts) -> Iterable[Reason]:
    if not is_bound_to_hours(setting, facts.owner) or is_within_hours(setting, facts.now):
        return
    opening = find_next_opening(setting, facts.now)
    local = facts.now.astimezone(_parse_time_zone(setting["zone"]))
    yield Reason(
        "preferences.guest_hours",
        "this machine is for its owners now",
        needed=f"{opening:%a %H:%M} {setting['zone']}" if opening else "an hour for guests",
        available=f"{local:%a %H:%M} {setting['zone']}",
        hint="deploy with --queue",
    )


def _read_number(unit: str, minimum: float, maximum: float, value: object) -> float:
    if isinstance(value, bool) or not isinstance(value, int | float) or not minimum <= value <= maximum:
        raise InvalidSettingError(f"write {unit} from {minimum:g} to {maximum:g}")
    return float(value)


_read_lock = partial(_read_number, "seconds", 1, LOCK_MAX_S)
_read_idle_hours = partial(_read_number, "hours", 0.25, IDLE_MAX_H)
_read_grace = partial(_read_number, "seconds", 1, 600)
_read_mbits = partial(_read_number, "Mbit/s", 1, 100_000)
_read_days = partial(_read_number, "days", 0.01, 365)


def _read_rights(value: Any) -> str:
    if value not in (DEFAULT, TIGHT):
        raise InvalidSettingError(f"write {DEFAULT} or {TIGHT}")
    return str(value)


def _read_ports(value: Any) -> str:
    try:
        return str(PortRange.parse(str(value)))
    except ValueError as error:
        raise InvalidSettingError(str(error)) from None


def _read_weights(value: Any) -> dict[str, float]:
    if not isinstance(value, Mapping):
        raise InvalidSettingError('write weights by name, such as {"price": 8, "known": 2}')
    weights, errors = parse_weights(value, "prefer")
    if errors:
        raise InvalidSettingError(f"{errors[0].message}; needed: {errors[0].needed}")
    return weights


def _judge_nothing(_: Any, __: WorkRequestFacts) -> Iterable[Reason]:
    """Return no reasons: the preference is used elsewhere, and declines nothing by itself."""
    return ()


register(Policy("executors", "executors that may be used", _read_executors, _judge_executors))
register(Policy("owner_share", "the most one owner may hold, in percent", _read_percent, _judge_percent))
register(Policy("min_price", "the lowest price for an hour", _read_price, _judge_price))
register(Policy("owners", "owners whose work is run, or not", _read_owners, _judge_owners))
register(Policy("opening_hours", "when new work is taken", _read_hours, _judge_hours, passing=True))
register(
    Policy(GUEST_HOURS, "when work of guests may run", _read_guest_hours, _judge_guest_hours, passing=True)
)
register(
    Policy("lock_bids", "for how long a bid keeps what it offers, in seconds", _read_lock, _judge_nothing)
)
register(
    Policy(PREFER, "how much each part of a comparison counts for placements", _read_weights, _judge_nothing)
)
register(
    Policy(
        IDLE_GPUS, "hours from the notice to the end of work with idle GPUs", _read_idle_hours, _judge_nothing
    )
)
register(
    Policy(
        CONTAINER_RIGHTS, "rights of containers of this site: default or tight", _read_rights, _judge_nothing
    )
)
register(
    Policy(CONTRACTS, "whether other sites need a contract: true or false", _read_switch, _judge_contracts)
)
register(Policy(OWN_SITE, "public ports for people of this site", _read_ports, _judge_nothing))
register(Policy(OTHER_SITES, "public ports for other sites", _read_ports, _judge_nothing))
register(
    Policy(GPU_SLEEP, "idle hours after which services with GPUs sleep", _read_idle_hours, _judge_nothing)
)
register(Policy(GPU_SLEEP_MAX, "the most idle hours that they may ask for", _read_idle_hours, _judge_nothing))
register(
    Policy(
        INTERRUPTIBLE, "whether guests leave a GPU that you use: true or false", _read_switch, _judge_nothing
    )
)
register(
    Policy(KEEP_AWAKE, "whether work keeps the machine awake: true or false", _read_switch, _judge_nothing)
)
register(Policy(GUEST_GRACE, "the most seconds that guests get to stop", _read_grace, _judge_nothing))
register(Policy(OFFLINE_DAYS, "days that guests run while their site is offline", _read_days, _judge_nothing))
register(Policy(GUEST_MBITS, "Mbit/s for the file transfers of all guests", _read_mbits, _judge_nothing))
