"""The form of a node's price, location and preferences."""

import re
from collections.abc import Iterable, Mapping
from typing import Any

from django import forms

from capabilities.rules.refusal import Reason
from capabilities.rules.times import parse_span_seconds
from node.models import Node
from node.pages.forms import BehaviorForm
from node.profile.rules.location import CONTINENTS
from node.profile.rules.money import InvalidSettingError, Rates
from node.profile.rules.preferences import CONTRACTS, DAYS, TIGHT, Hours, Span
from node.profile.services import PLACE, find_node_rates

NUMBER_FIELDS = (
    "idle_gpus",
    "gpu_sleep_after",
    "gpu_sleep_after_max",
    "guest_grace",
    "offline_days",
    "guest_mbits",
)
_SPAN = re.compile(r"([a-z, -]+?)\s+([0-9:]{4,5})\s*-\s*([0-9:]{4,5})")
# The field of the form for each path in the reasons of a refusal.
_FIELDS = {
    "Name": "name",
    "Price": "price",
    "Location.coordinates": "coordinates",
    "Location": "continent",
    "Preferences.executors": "executors",
    "Preferences.owner_share": "owner_share",
    "Preferences.min_price": "min_price",
    "Preferences.owners": "allow",
    "Preferences.opening_hours": "hours",
    "Preferences.lock_bids": "lock_bids",
    **{f"Preferences.{name}": name for name in NUMBER_FIELDS},
    "Preferences.container_rights": "container_rights",
    f"Preferences.{CONTRACTS}": "contracts",
    "Preferences.prefer": "prefer",
    "Preferences.ports_own_site": "ports_own_site",
    "Preferences.ports_other_sites": "ports_other_sites",
}


class HoursField(forms.Field):
    """A number of hours, with or without its unit."""

    def to_python(self, value: str | None) -> float | None:
        text = (value or "").replace(" ", "").removesuffix("h")
        try:
            return float(text) if text else None
        except ValueError:
            raise forms.ValidationError("A number of hours, such as 2.") from None


class CapabilityForm(BehaviorForm):
    """The name, price, location and preferences that the owner sets for a node."""

    name = forms.CharField(
        required=False,
        max_length=64,
        label="Name",
        help_text="The name of this machine for people. Other sites see it, too.",
    )
    price = forms.CharField(
        required=False,
        max_length=200,
        label="Price for an hour",
        help_text="Such as 0.02 EUR per core, 0.005 EUR per GiB, 0.40 EUR per GPU; or free. "
        "0.02 EUR per GiB-month is for volumes.",
    )
    continent = forms.ChoiceField(
        required=False, label="Continent", choices=[("", "not set"), *((name, name) for name in CONTINENTS)]
    )
    country = forms.CharField(required=False, max_length=60, label="Country", help_text="Such as DE")
    city = forms.CharField(required=False, max_length=60, label="City")
    coordinates = forms.CharField(
        required=False,
        max_length=60,
        label="Coordinates",
        help_text="Latitude and longitude, such as 52.5,13.4. Other sites see them, rounded to about 10 km.",
    )
    executors = forms.CharField(
        required=False,
        max_length=200,
        label="Allowed executors",
        help_text="Such as docker, process; empty: all",
    )
    owner_share = forms.CharField(
        required=False,
        max_length=10,
        label="Most for one owner",
        help_text="Percent of the onboarded resources; empty: no limit",
    )
    min_price = forms.CharField(
        required=False, max_length=60, label="Lowest price per hour", help_text="0.50 EUR; empty: none"
    )
    contracts = forms.ChoiceField(
        required=False,
        label="Work of other sites",
        choices=[("", "with or without a contract"), ("required", "only under a contract")],
    )
    allow = forms.CharField(
        required=False,
        label="Accept only these owners",
        widget=forms.Textarea,
        help_text="One DID a line; empty: everybody",
    )
    deny = forms.CharField(
        required=False, label="Never accept these owners", widget=forms.Textarea, help_text="One DID a line"
    )
    lock_bids = forms.CharField(
        required=False,
        max_length=10,
        label="Reserve resources for bids, in seconds",
        help_text="A bid to another site reserves its resources for this long. Empty: only a commit reserves "
        "resources.",
    )
    guest_grace = forms.FloatField(
        required=False,
        label="The most seconds that guests get to stop",
        help_text="It counts when you take the machine back. Empty: 60",
    )
    offline_days = forms.FloatField(
        required=False,
        label="Days that guests run while their own site is offline",
        help_text="Then they are paused. It counts for new work. Empty: the site's default, usually 7",
    )
    guest_mbits = forms.FloatField(
        required=False,
        label="Rate limit for the file transfers of guests, in Mbit/s",
        help_text="Uploads, results and copies of all guests share it. Empty: no limit",
    )
    gpu_sleep_after = HoursField(
        required=False,
        label="Let services with GPUs sleep, after so many idle hours",
        help_text="It counts on the site's first machine, for new versions that name no time. Empty: never.",
    )
    gpu_sleep_after_max = HoursField(
        required=False,
        label="The most idle hours that services with GPUs may ask for",
        help_text="Empty: their owners may also say never.",
    )
    idle_gpus = HoursField(
        required=False,
        label="End work that leaves its GPUs idle, in hours after the notice",
        help_text="The notice comes after an hour without use. Empty: only the notice",
    )
    prefer = forms.CharField(
        required=False,
        max_length=200,
        label="Weights for the choice among bids",
        help_text="Weights, such as price 8, rtt 2, known 3; empty: the usual ones. An ensemble can set its own.",
    )
    container_rights = forms.ChoiceField(
        required=False,
        label="Rights of containers for people of this site",
        choices=[("", "Docker's default"), (TIGHT, "tight, as for other sites")],
        help_text="With tight rights chroot, sudo and ping may fail. Deployments keep theirs until their next version.",
    )
    ports_own_site = forms.CharField(
        required=False,
        max_length=20,
        label="Public ports for people of this site",
        help_text="Such as 80-65535, if services may use port 80; empty: 1024-65535",
    )
    ports_other_sites = forms.CharField(
        required=False,
        max_length=20,
        label="Public ports for other sites",
        help_text="Such as 20000-20999; empty: 16384-65535",
    )
    zone = forms.CharField(
        required=False, max_length=60, label="Time zone", help_text="Such as Europe/Berlin"
    )
    hours = forms.CharField(
        required=False,
        label="Opening hours",
        widget=forms.Textarea,
        help_text="One period a line, such as mon-fri 08:00-18:00; empty: always. Running work is not affected.",
    )

    def __init__(self, *args: Any, node: Node, **kwargs: Any) -> None:
        kwargs.setdefault("initial", _build_initial_values(node))
        super().__init__(*args, **kwargs)

    def clean_price(self) -> dict[str, str]:
        """Return the price as the behavior takes it. The behavior refuses what is no price, with all other faults."""
        text = self.cleaned_data["price"].strip()
        try:
            return Rates.parse(text).document() if text else {}
        except InvalidSettingError:
            return {"amount": text}

    def clean_owner_share(self) -> float | None:
        """Return the percentage as a number."""
        text = self.cleaned_data["owner_share"].strip().rstrip("%").strip()
        try:
            return float(text) if text else None
        except ValueError:
            raise forms.ValidationError("A number from 1 to 100.") from None

    def clean_lock_bids(self) -> float | None:
        """Return the seconds as a number."""
        text = self.cleaned_data["lock_bids"].replace(" ", "")
        if (span := parse_span_seconds(text)) is not None:
            return span
        try:
            return float(text) if text else None
        except ValueError:
            raise forms.ValidationError("A number of seconds, such as 30.") from None

    def clean_prefer(self) -> dict[str, str]:
        """Return the weights by name; `prefer` itself checks them."""
        pairs = [item.split() for item in self.cleaned_data["prefer"].split(",") if item.strip()]
        if any(len(pair) != 2 for pair in pairs):
            raise forms.ValidationError("Write a name and a number for each, such as price 8, known 3.")
        return {name.lower(): weight for name, weight in pairs}

    def clean_hours(self) -> list[Span]:
        """Return the lines as periods."""
        return [
            _parse_time_span(line.strip().lower())
            for line in self.cleaned_data["hours"].splitlines()
            if line.strip()
        ]

    def build_capability_payload(self) -> dict[str, object]:
        """Return the request of /dms/node/capability/set."""
        data = self.cleaned_data
        place = {name: data[name].strip() for name in PLACE if data[name].strip()}
        name = {"Name": data["name"]} if data["name"] else {}
        return {"Price": data["price"], "Location": place} | name

    def build_preferences_payload(self) -> dict[str, object]:
        """Return the request of /dms/node/preferences/set. Preferences without a field here keep their value."""
        data = self.cleaned_data
        allow, deny = data["allow"].split(), data["deny"].split()
        hours = {"zone": data["zone"].strip() or "UTC", "open": data["hours"]} if data["hours"] else None
        return {
            "Whole": False,
            "Preferences": {
                "executors": [name for name in re.split(r"[\s,]+", data["executors"]) if name],
                "owner_share": data["owner_share"],
                "min_price": _parse_money(data["min_price"]),
                "owners": {"allow": allow, "deny": deny} if allow or deny else None,
                CONTRACTS: bool(data["contracts"]) or None,
                "opening_hours": hours,
                "lock_bids": data["lock_bids"],
                **{name: data[name] for name in NUMBER_FIELDS},
                "prefer": data["prefer"],
                "container_rights": data["container_rights"],
                "ports_own_site": data["ports_own_site"].strip(),
                "ports_other_sites": data["ports_other_sites"].strip(),
            },
        }

    def find_field_name(self, reason: Reason) -> str | None:
        """Return the field of the member with which the path of a reason begins."""
        return next((field for path, field in _FIELDS.items() if reason.path.startswith(path)), None)

    def rows(self) -> Iterable[dict[str, object]]:
        """Return the fields as the template draws them."""
        for field in self:
            widget = field.field.widget
            kind = (
                "area"
                if isinstance(widget, forms.Textarea)
                else "choice"
                if isinstance(widget, forms.Select)
                else "line"
            )
            yield {"field": field, "kind": kind}


def _build_initial_values(node: Node) -> dict[str, object]:
    preferences: Mapping[str, Any] = node.preferences
    owners = preferences.get("owners", {})
    hours = preferences.get("opening_hours", {})
    percent, lock_s = preferences.get("owner_share"), preferences.get("lock_bids")
    return {
        "name": node.name,
        "price": rates.words if (rates := find_node_rates(node)) else "",
        **{name: node.location.get(name, "") for name in PLACE},
        "executors": ", ".join(preferences.get("executors", [])),
        "owner_share": f"{percent:g}" if percent else "",
        "min_price": _format_price(preferences.get("min_price", {})),
        "contracts": "required" if preferences.get(CONTRACTS) else "",
        "allow": "\n".join(owners.get("allow", [])),
        "deny": "\n".join(owners.get("deny", [])),
        "lock_bids": f"{lock_s:g}" if lock_s else "",
        **{name: f"{preferences[name]:g}" if name in preferences else "" for name in NUMBER_FIELDS},
        "prefer": ", ".join(f"{name} {weight:g}" for name, weight in preferences.get("prefer", {}).items()),
        "container_rights": preferences.get("container_rights", ""),
        "ports_own_site": preferences.get("ports_own_site", ""),
        "ports_other_sites": preferences.get("ports_other_sites", ""),
        "zone": hours.get("zone", ""),
        "hours": "\n".join(format_opening_hours(hours)),
    }


def format_opening_hours(hours: Hours) -> list[str]:
    """Return opening hours as people write them, one period a line."""
    return [f"{','.join(span['days'])} {span['from']}-{span['to']}" for span in hours.get("open", [])]


def _format_price(price: Mapping[str, str]) -> str:
    return f"{price['amount']} {price['currency']}" if price else ""


def _parse_money(text: str) -> dict[str, str]:
    amount, _, currency = text.strip().partition(" ")
    return {"amount": amount, "currency": currency.strip().upper()} if amount else {}


def _parse_time_span(line: str) -> Span:
    match = _SPAN.fullmatch(line)
    if match is None:
        raise forms.ValidationError(f"{line[:60]!r}: write mon-fri 08:00-18:00.")
    days: list[str] = []
    for part in re.split(r"[\s,]+", match[1].strip()):
        first, _, last = part.partition("-")
        last = last or first
        if first not in DAYS or last not in DAYS:
            raise forms.ValidationError(f"{part[:20]!r} is not a day; write {', '.join(DAYS)}.")
        begin, end = DAYS.index(first), DAYS.index(last)
        days += DAYS[begin : end + 1] if begin <= end else (*DAYS[begin:], *DAYS[: end + 1])
    return {"days": list(dict.fromkeys(days)), "from": match[2].zfill(5), "to": match[3].zfill(5)}
