"""A node's preferences: policies that decide which work the node accepts.

A policy compares its setting with the facts of a request and returns the reasons to decline, none when it agrees.
`register` adds a policy: it can then be set, is shown, and takes part in bidding. `compare` asks all policies that
are set.
"""

from __future__ import annotations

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
from node.capability.rules.comparator import weights_read
from node.capability.rules.money import Money, Unclear
from node.machine.rules.ports import OTHER_SITES, OWN_SITE, PortRange
from node.machine.rules.quantities import show_bytes, show_cores
from node.machine.rules.resources import Resources, add

DAYS: Final = ("mon", "tue", "wed", "thu", "fri", "sat", "sun")
MOST: Final = 1_000
LOCK_MOST_S: Final = 300.0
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
# The preference with which a node runs work of other sites only under a contract. It has the original's name.
CONTRACTS: Final = "require_contracts_for_deployment"
# The preference with which guests leave a GPU whenever the machine's owner uses it.
INTERRUPTIBLE: Final = "interruptible"
GUEST_GRACE, OFFLINE_DAYS = "guest_grace", "offline_days"
GUEST_GRACE_S: Final = 60.0
DEFAULT, TIGHT = "default", "tight"
IDLE_MOST_H: Final = 720.0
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
    guest_grace: float
    offline_days: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Facts:
    """The facts of a request: its owner, the resources and executors it needs, what the owner uses here already, the
    price that the owner offers, and the time. `foreign`: the owner is another site."""

    owner: str
    executors: frozenset[str]
    needed: Resources
    held: Resources = field(default_factory=Resources)
    onboarded: Resources = field(default_factory=Resources)
    offered: Money | None = None
    foreign: bool = False
    under_contract: bool = False
    now: datetime


@dataclass(frozen=True, slots=True)
class Policy:
    """One kind of preference. `read` returns the setting in its final form or raises Unclear; `judge` gives reasons.

    `passing`: the policy may accept later what it declines now, so waiting can help.
    """

    name: str
    title: str
    read: Callable[[Any], Any]
    judge: Callable[[Any, Facts], Iterable[Reason]]
    passing: bool = False


POLICIES: dict[str, Policy] = {}
# Names that people write, with the former ones under which rows, answers and other sites still know these policies.
STORED_AS = {"owner_percent": "owner_share"}


def register(policy: Policy) -> Policy:
    """Add a policy. Raise ValueError when another one has its name."""
    if POLICIES.setdefault(policy.name, policy) is not policy:
        raise ValueError(f"two policies are called {policy.name}")
    return policy


def read(settings: Mapping[str, object]) -> tuple[dict[str, Any], list[Reason]]:
    """Return the valid preferences in their final form, and a reason for each other one. Empty settings are left
    out."""
    found: dict[str, Any] = {}
    reasons = []
    for name, setting in settings.items():
        policy = POLICIES.get(name)
        path = f"Preferences.{name}"
        if policy is None:
            known = ", ".join(POLICIES)
            reasons.append(
                Reason("preferences", f"there is no preference {name[:60]!r}", path, hint=f"known: {known}")
            )
        elif setting not in (None, "", [], {}):
            try:
                found[name] = policy.read(setting)
            except Unclear as fault:
                reasons.append(Reason(f"preferences.{name}", str(fault), path))
    return found, reasons


def compare(settings: Mapping[str, object], facts: Facts, *, passing: bool = True) -> list[Reason]:
    """Return every reason why the node declines a request. Without `passing`: only reasons that waiting cannot
    remove."""
    found: list[Reason] = []
    for name, policy in POLICIES.items():
        if name in settings and (passing or not policy.passing):
            found += policy.judge(settings[name], facts)
    return found


def is_interruptible(preferences: Preferences) -> bool:
    """Say whether guests leave a GPU whenever the machine's owner uses it."""
    return preferences.get("interruptible", False)


def get_guest_grace_s(preferences: Preferences) -> float:
    """Return the longest time that guests have to stop when the machine is taken back."""
    return preferences.get("guest_grace", GUEST_GRACE_S)


def get_offline_limit_s(preferences: Preferences) -> float:
    """Return for how long the work of another site continues while that site is offline."""
    return preferences.get("offline_days", 0) * 86_400 or NUMBERS.job_orphaned_s


def _texts(value: Any, what: str) -> list[str]:
    if not isinstance(value, list) or not all(isinstance(item, str) and item for item in value):
        raise Unclear(f"write a list of {what}")
    if len(value) > MOST:
        raise Unclear(f"at most {MOST} {what} are possible")
    return list(dict.fromkeys(value))


def _read_executors(value: Any) -> list[str]:
    return _texts(value, "executors, such as docker")


def _judge_executors(allowed: list[str], facts: Facts) -> Iterable[Reason]:
    for executor in sorted(facts.executors - set(allowed)):
        yield Reason(
            "preferences.executors",
            f"the owner of this node does not allow the executor {executor}",
            needed=executor,
            available=", ".join(allowed),
            hint=f"use {' or '.join(allowed)}",
        )


def _read_percent(value: Any) -> float:
    if isinstance(value, bool) or not isinstance(value, int | float) or not 0 < value <= 100:
        raise Unclear("write a percentage above 0, at most 100")
    return float(value)


def _judge_percent(percent: float, facts: Facts) -> Iterable[Reason]:
    wanted = add(facts.held, facts.needed)
    for name, member, show in (
        ("cpu", "cpu_centicores", show_cores),
        ("ram", "ram_bytes", show_bytes),
        ("disk", "disk_bytes", show_bytes),
    ):
        most = int(getattr(facts.onboarded, member) * Decimal(str(percent)) / 100)
        if getattr(wanted, member) > most:
            yield Reason(
                "preferences.owner_share",
                f"{name}: one owner may use at most {percent:g} % of this node",
                name,
                needed=show(getattr(wanted, member)),
                available=show(most),
                hint=f"ask for {show(most)} or less"
                if getattr(facts.needed, member) > most
                else "ask for less, or stop some of your work here",
            )


def _read_price(value: Any) -> dict[str, str]:
    return Money.parse(value).document()


def _judge_price(setting: Mapping[str, str], facts: Facts) -> Iterable[Reason]:
    least = Money.parse(setting)
    offered = facts.offered
    if not least.amount or facts.under_contract:
        return
    if offered is None or offered.currency != least.currency or offered.amount < least.amount:
        yield Reason(
            "preferences.min_price",
            "the offered price is below the lowest price per hour of this node",
            "metadata.price",
            needed=str(least),
            available=str(offered) if offered else "no price offered",
            hint=f'set it in the ensemble: metadata: {{price: "{least}"}}',
        )


def _read_switch(value: Any) -> bool:
    if not isinstance(value, bool):
        raise Unclear("write true or false")
    return value


def _judge_contracts(required: bool, facts: Facts) -> Iterable[Reason]:
    if required and facts.foreign and not facts.under_contract:
        yield Reason(
            f"preferences.{CONTRACTS}",
            "this node runs work of other sites only under a contract",
            "contracts",
            hint="sign a contract with its site, and name that in the ensemble: contracts: {NAME: {did: DID}}",
        )


def _read_owners(value: Any) -> dict[str, list[str]]:
    if not isinstance(value, Mapping) or set(value) - {"allow", "deny"}:
        raise Unclear('write {"allow": [DIDs], "deny": [DIDs]}')
    found = {}
    for key in ("allow", "deny"):
        dids = _texts(value.get(key) or [], "DIDs")
        if wrong := [did for did in dids if not _DID.fullmatch(did)]:
            raise Unclear(f"{key}: {wrong[0][:80]!r} is not a DID")
        found[key] = dids
    return found


def _judge_owners(setting: Mapping[str, list[str]], facts: Facts) -> Iterable[Reason]:
    denied = facts.owner in setting["deny"]
    if denied or (setting["allow"] and facts.owner not in setting["allow"]):
        yield Reason(
            "preferences.owners",
            "this node does not accept work of this owner",
            available="this owner is denied" if denied else "only listed owners",
            needed=facts.owner,
            hint="ask the node's owner",
        )


def _read_hours(value: Any) -> Hours:
    if not isinstance(value, Mapping) or set(value) - {"zone", "open"}:
        raise Unclear(
            'write {"zone": "Europe/Berlin", "open": [{"days": ["mon"], "from": "08:00", "to": "18:00"}]}'
        )
    zone = value.get("zone", "UTC")
    _zone(zone)
    spans = value.get("open")
    if not isinstance(spans, list) or not spans or len(spans) > 50:
        raise Unclear("open must be a list of 1 to 50 periods")
    found: list[Span] = []
    for index, span in enumerate(spans):
        if not isinstance(span, Mapping) or set(span) - {"days", "from", "to"}:
            raise Unclear(f"open[{index}] may have the members days, from and to")
        days = span.get("days", list(DAYS))
        if not isinstance(days, list) or not days or any(day not in DAYS for day in days):
            raise Unclear(f"open[{index}].days must be a list of some of {', '.join(DAYS)}")
        begin, end = span.get("from", "00:00"), span.get("to", "24:00")
        for text in (begin, end):
            if not isinstance(text, str) or not _CLOCK.fullmatch(text):
                raise Unclear(f"open[{index}]: times are written 08:00")
        if begin in (end, "24:00"):
            raise Unclear(f"open[{index}]: the period has no length")
        found.append({"days": sorted(set(days), key=DAYS.index), "from": begin, "to": end})
    return {"zone": zone, "open": found}


def _zone(name: Any) -> ZoneInfo:
    try:
        return ZoneInfo(str(name))
    except (KeyError, ValueError, OSError):
        raise Unclear(
            f"{str(name)[:60]!r} is not a time zone; write for example Europe/Berlin or UTC"
        ) from None


def _minutes(text: str) -> int:
    return int(text[:2]) * 60 + int(text[3:])


def is_open(setting: Hours, now: datetime) -> bool:
    """Say whether `now` is in the opening hours. A period that ends before it begins goes over midnight."""
    local = now.astimezone(_zone(setting["zone"]))
    minute, today = local.hour * 60 + local.minute, local.weekday()
    for span in setting["open"]:
        begin, end = _minutes(span["from"]), _minutes(span["to"])
        days = {DAYS.index(day) for day in span["days"]}
        if begin < end:
            if today in days and begin <= minute < end:
                return True
        elif (today in days and minute >= begin) or ((today - 1) % 7 in days and minute < end):
            return True
    return False


def opens_at(setting: Hours, now: datetime) -> datetime | None:
    """Return the next opening within eight days, None when there is none."""
    zone = _zone(setting["zone"])
    starts = sorted({_minutes(span["from"]) for span in setting["open"]})
    local = now.astimezone(zone)
    for day in range(9):
        date = local.date() + timedelta(days=day)
        for start in starts:
            moment = datetime(date.year, date.month, date.day, start // 60, start % 60, tzinfo=zone)
            if moment > now and is_open(setting, moment):
                return moment
    return None


def _judge_hours(setting: Hours, facts: Facts) -> Iterable[Reason]:
    if is_open(setting, facts.now):
        return
    opening = opens_at(setting, facts.now)
    local = facts.now.astimezone(_zone(setting["zone"]))
    yield Reason(
        "preferences.opening_hours",
        "outside the opening hours of this node",
        needed=f"{opening:%a %H:%M} {setting['zone']}" if opening else "an opening hour",
        available=f"{local:%a %H:%M} {setting['zone']}",
        hint="deploy during the opening hours, or with --queue",
    )


def _read_guest_hours(value: Any) -> Hours:
    """Return the hours with `own`, whose work may always run, and `notice_s`."""
    if not isinstance(value, Mapping):
        raise Unclear(
            'write {"zone": "Europe/Berlin", "open": [{"from": "18:00", "to": "08:00"}], '
            '"own": [DIDs], "notice_s": 900}'
        )
    found = _read_hours({key: value[key] for key in value if key not in ("own", "notice_s")})
    own = _texts(value.get("own") or [], "DIDs")
    if wrong := [did for did in own if not _DID.fullmatch(did)]:
        raise Unclear(f"own: {wrong[0][:80]!r} is not a DID")
    notice_s = value.get("notice_s", NOTICE_S)
    if isinstance(notice_s, bool) or not isinstance(notice_s, int | float) or not 0 <= notice_s <= 86_400:
        raise Unclear("notice_s: write seconds from 0 to 86400")
    return found | {"own": own, "notice_s": float(notice_s)}


def is_guest(setting: Hours, owner: str) -> bool:
    """Return whether the guest hours apply to the work of this owner."""
    return owner not in setting["own"]


def closes_at(setting: Hours, now: datetime) -> datetime | None:
    """Return `now` outside of the hours, else their next end within eight days, None when there is none."""
    if not is_open(setting, now):
        return now
    zone = _zone(setting["zone"])
    ends = sorted({_minutes(span["to"]) % 1_440 for span in setting["open"]})
    local = now.astimezone(zone)
    for day in range(9):
        date = local.date() + timedelta(days=day)
        for end in ends:
            moment = datetime(date.year, date.month, date.day, end // 60, end % 60, tzinfo=zone)
            if moment > now and not is_open(setting, moment):
                return moment
    return None


def _judge_guest_hours(setting: Hours, facts: Facts) -> Iterable[Reason]:
    if not is_guest(setting, facts.owner) or is_open(setting, facts.now):
        return
    opening = opens_at(setting, facts.now)
    local = facts.now.astimezone(_zone(setting["zone"]))
    yield Reason(
        "preferences.guest_hours",
        "this node is for its owners now",
        needed=f"{opening:%a %H:%M} {setting['zone']}" if opening else "an hour for guests",
        available=f"{local:%a %H:%M} {setting['zone']}",
        hint="deploy with --queue",
    )


def _read_number(unit: str, least: float, most: float, value: object) -> float:
    if isinstance(value, bool) or not isinstance(value, int | float) or not least <= value <= most:
        raise Unclear(f"write {unit} from {least:g} to {most:g}")
    return float(value)


_read_lock = partial(_read_number, "seconds", 1, LOCK_MOST_S)
_read_idle_hours = partial(_read_number, "hours", 0.25, IDLE_MOST_H)
_read_grace = partial(_read_number, "seconds", 1, 600)
_read_days = partial(_read_number, "days", 0.01, 365)


def _read_rights(value: Any) -> str:
    if value not in (DEFAULT, TIGHT):
        raise Unclear(f"write {DEFAULT} or {TIGHT}")
    return str(value)


def _read_ports(value: Any) -> str:
    try:
        return str(PortRange.parse(str(value)))
    except ValueError as fault:
        raise Unclear(str(fault)) from None


def _read_weights(value: Any) -> dict[str, float]:
    if not isinstance(value, Mapping):
        raise Unclear('write weights by name, such as {"price": 8, "known": 2}')
    found, faults = weights_read(value, "prefer")
    if faults:
        raise Unclear(f"{faults[0].message}; needed: {faults[0].needed}")
    return found


def _judge_nothing(_: Any, __: Facts) -> Iterable[Reason]:
    """Return no reasons: the preference is used elsewhere, and declines nothing by itself."""
    return ()


# Release 0.1 gives these sentences as data, and programs compare them.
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
register(Policy(GUEST_GRACE, "the most seconds that guests get to stop", _read_grace, _judge_nothing))
register(Policy(OFFLINE_DAYS, "days that guests run while their site is offline", _read_days, _judge_nothing))
