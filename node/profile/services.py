"""A node's location, price, preferences and benchmark runs as rows."""

import re
from collections.abc import Mapping
from datetime import datetime, timedelta
from typing import Any, TypedDict

from django.db import IntegrityError, transaction
from django.db.models import QuerySet
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Reason, Refusal
from capabilities.rules.statements import Statement
from node.actors.registry import Call
from node.machines.services.hardware import record_node_event, require_machine_probe
from node.machines.signals import capacity_freed
from node.models import BenchmarkRun, Node, Reservation
from node.pages.live import publish_live_update
from node.profile.rules import preferences
from node.profile.rules.benchmark import VERSION, compute_hardware_hash
from node.profile.rules.location import (
    CONTINENT_BY_CODE,
    CONTINENTS,
    Coordinates,
    normalize_continent,
    parse_coordinates,
)
from node.profile.rules.money import RATES_HINT, InvalidSettingError, Rates
from node.statements import (
    BenchmarkDisturbed,
    BenchmarkDone,
    BenchmarkFailed,
    BenchmarkInterrupted,
    BenchmarkRaised,
    MachineLocated,
    MachineLocationSet,
    MachinePriceSet,
    MachineRenamed,
    PreferencesSet,
)
from node.wake import enqueue_on_commit, format_node_queue
from node.workers.stopping import Interrupted

UNKNOWN_HINT = (
    f"set it: {DMS} machines capability --location CONTINENT/COUNTRY/CITY; "
    "or name an MMDB file in DMS_GEOIP_MMDB"
)


# How the place of a node is known: it is `from` configured, observed or unknown. Its bids name the `coordinates`.
Located = TypedDict(
    "Located",
    {"from": str, "detail": str, "hint": str, "observers": int, "address": str, "coordinates": list[float]},
    total=False,
)

REASON_MAX = 200
MEASURE = "workers.tasks.benchmark.measure"
Status = BenchmarkRun.Status
OPEN = (Status.WANTED, Status.RUNNING)


def place_of(node: Node) -> dict[str, str]:
    """Return continent, country and city as the owner has set them, else as observed; empty when neither is known."""
    location: dict[str, str] = node.location or node.observed_location.get("place") or {}
    return {name: part for name, part in location.items() if name != "coordinates"}


def find_node_rates(node: Node) -> Rates | None:
    """Return what the owner asks for an hour; None if no price is set."""
    return Rates.parse(node.price) if node.price else None


def find_node_coordinates(node: Node) -> Coordinates | None:
    """Return latitude and longitude as the owner has set them, else those of the observed place if the node is said
    to be there.

    Return None when they are unknown, and for nodes of other sites, whose bids name them.
    """
    if node.site:
        return None
    degrees = str(node.location.get("coordinates") or "").split(",")
    if degrees == [""] and place_of(node) == node.observed_location.get("place"):
        degrees = node.observed_location.get("coordinates") or []
    try:
        return parse_coordinates(degrees)
    except ValueError:
        return None


def describe_location_source(node: Node) -> Located:
    """Return the source of the location: `from` (configured, observed or unknown), `detail`, a `hint` when unknown,
    and the `coordinates` that bids name."""
    coordinates = find_node_coordinates(node)
    return (
        _describe_source(node) | {"coordinates": list(coordinates)} if coordinates else _describe_source(node)
    )


def _describe_source(node: Node) -> Located:
    if node.location:
        return {"from": "configured", "detail": "set by the owner"}
    observation = node.observed_location
    if observation.get("place"):
        return {
            "from": "observed",
            "detail": f"{observation['observers']} peers in different networks see {observation['address']}",
            "observers": observation["observers"],
            "address": observation["address"],
        }
    return {
        "from": "unknown",
        "detail": observation.get("detail") or "not looked up yet",
        "hint": UNKNOWN_HINT,
    }


def record_observed_location(node: Node, observation: Mapping[str, Any]) -> bool:
    """Store what was observed (place, coordinates, address, observers, or detail) and return whether it is new.

    A new place adds a line to the node's timeline.
    """
    if node.observed_location == dict(observation):
        return False
    before, node.observed_location = node.observed_location, dict(observation)
    Node.objects.filter(pk=node.pk).update(observed_location=node.observed_location)
    if before.get("place") != node.observed_location.get("place"):
        place = tuple(node.observed_location.get("place", {}).values())
        record_node_event(node, "capability", MachineLocated(place), **node.observed_location)
    return True


NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,63}")
PLACE = ("continent", "country", "city", "coordinates")


def capability_set(
    call: Call, *, price: Any = None, location: Mapping[str, str] | None = None, name: str | None = None
) -> Node:
    """Set the price, the location and the name, if given; `{}` removes one of the first two.

    Raise Refusal with every fault, and change nothing then.
    """
    reasons: list[Reason] = []
    values: dict[str, Any] = {}
    if name is not None and (name := name.strip()) != call.node.name:
        values["name"] = name
        reasons += _list_name_errors(name)
    if price is not None:
        try:
            values["price"] = Rates.parse(price).document() if price else {}
        except InvalidSettingError as error:
            reasons.append(Reason("price", str(error), "Price", hint=RATES_HINT))
    if location is not None:
        place = {key: str(location[key]).strip() for key in PLACE if location.get(key)}
        if "continent" in place:
            place["continent"] = normalize_continent(place["continent"])
        if "coordinates" in place:
            try:
                coordinates = parse_coordinates(place["coordinates"].split(","))
                # Rounded, because other sites see them.
                place["coordinates"] = ",".join(f"{round(degrees, 1):g}" for degrees in coordinates)
            except ValueError:
                hint = "latitude and longitude in degrees, such as 52.5,13.4"
                message = "these are not coordinates"
                reasons.append(Reason("location", message, "Location.coordinates", hint=hint))
        values["location"] = place
        reasons += _list_location_errors(location, values["location"])
    if reasons:
        raise _build_validation_refusal("invalid_capability", reasons)
    with transaction.atomic():
        Node.objects.filter(pk=call.node.pk).update(**values)
        if "name" in values:
            Identity.objects.filter(pk=call.node.identity_id).update(name=values["name"])
        for key, value in values.items():
            setattr(call.node, key, value)
            record_node_event(
                call.node, "capability", _build_change_event(key, value), actor=call.invoker.did
            )
    return call.node


def _build_change_event(column: str, value: Any) -> Statement:
    if column == "name":
        return MachineRenamed(value)
    if column == "price":
        return MachinePriceSet(Rates.parse(value).words if value else None)
    return MachineLocationSet(tuple(value.values()))


def _list_name_errors(name: str) -> list[Reason]:
    if not NAME.fullmatch(name):
        hint = "letters, digits, dots, hyphens and underscores, at most 64"
        return [Reason("name", f"{name[:64]!r} is no name for a machine", "Name", hint=hint)]
    if Node.known.filter(name=name).exists():
        return [Reason("name", f"another machine is called {name}", "Name", hint="choose another name")]
    return []


def _list_location_errors(submitted: Mapping[str, str], place: Mapping[str, str]) -> list[Reason]:
    reasons = [
        Reason("location", f"unknown field {key[:40]!r}", "Location", hint=", ".join(PLACE))
        for key in submitted
        if key not in PLACE
    ]
    if place and place.get("continent") not in CONTINENTS:
        continents = ", ".join(f"{name} ({code})" for code, name in CONTINENT_BY_CODE.items())
        message = "the continent is missing or unknown"
        reasons.append(Reason("location", message, "Location.continent", hint=f"one of: {continents}"))
    if place.get("city") and not place.get("country"):
        reasons.append(Reason("location", "a city needs its country", "Location.country"))
    if place.get("coordinates") and not place.get("city"):
        reasons.append(Reason("location", "coordinates need their city", "Location.coordinates"))
    return reasons


def preferences_set(call: Call, settings: Mapping[str, Any], *, whole: bool) -> dict[str, Any]:
    """Set all preferences (`whole`), or only those in `settings`. An empty one is removed."""
    settings = {preferences.STORED_AS.get(name, name): value for name, value in settings.items()}
    parsed, reasons = preferences.parse_preferences(settings)
    if reasons:
        raise _build_validation_refusal("invalid_preferences", reasons)
    with transaction.atomic():
        node = Node.objects.select_for_update().get(pk=call.node.pk)
        kept = {} if whole else {key: value for key, value in node.preferences.items() if key not in settings}
        after = kept | parsed
        if after != node.preferences:
            Node.objects.filter(pk=node.pk).update(preferences=after)
            event = PreferencesSet(tuple(sorted(after)))
            record_node_event(node, "preferences", event, actor=call.invoker.did, after=after)
            # The node may now accept deployments that wait in the queue.
            capacity_freed.send(sender=None, node_id=node.pk)
    call.node.preferences = after
    return after


def _build_validation_refusal(code: str, reasons: list[Reason]) -> Refusal:
    detail = "; ".join(reason.message for reason in reasons)
    return Refusal(code, detail, status=422, hint=reasons[0].hint, reasons=tuple(reasons))


def find_latest_benchmark(node: Node) -> BenchmarkRun | None:
    """Return the newest benchmark, finished or not."""
    return BenchmarkRun.objects.filter(node=node).order_by("-asked_at", "-pk").first()


def find_latest_finished_benchmark(node: Node) -> BenchmarkRun | None:
    """Return the newest finished benchmark."""
    return BenchmarkRun.objects.filter(node=node, status=Status.DONE).order_by("-asked_at", "-pk").first()


def is_benchmark_current(row: BenchmarkRun, node: Node) -> bool:
    """Say whether the figures match the present hardware and the present method."""
    return (
        row.status == Status.DONE
        and row.version == VERSION
        and row.hardware == compute_hardware_hash(node.hardware)
    )


def request_benchmark(node: Node, *, by: str = "", force: bool = False, reason: str = "") -> BenchmarkRun:
    """Request a benchmark, or return the one that is open already. Raise Refusal while work runs, unless `force`."""
    busy = Reservation.objects.filter(node=node).count()
    if busy and not force:
        raise Refusal(
            "busy",
            f"{busy} services run or start here: a benchmark would disturb them, and they would distort its figures",
            status=409,
            hint=f"wait until they have ended, or set Force ({DMS} machines benchmark --force)",
        )
    try:
        with transaction.atomic():
            row = BenchmarkRun.objects.create(
                node=node, asked_by=by, forced=force, reason=reason[:REASON_MAX]
            )
            enqueue_on_commit(MEASURE, row.pk, queue=format_node_queue(node.pk))
            publish_live_update(f"node.{node.pk}")
    except IntegrityError:
        return BenchmarkRun.objects.get(node=node, status__in=OPEN)
    return row


def measure(pk: int) -> bool:
    """Run a requested benchmark, which takes up to `benchmark_budget_s`. Return False when it has begun already."""
    now = timezone.now()
    if not BenchmarkRun.objects.filter(pk=pk, status=Status.WANTED).update(
        status=Status.RUNNING, started_at=now
    ):
        return False
    row = BenchmarkRun.objects.select_related("node").get(pk=pk)
    if Reservation.objects.filter(node=row.node).exists() and not row.forced:
        return _finish_run(row, failure=BenchmarkDisturbed())
    try:
        row.results = require_machine_probe().benchmark(NUMBERS.benchmark_budget_s)
    except Interrupted:
        _filter_claimed_run(row).update(status=Status.WANTED, started_at=None)
        raise
    except Exception as error:  # noqa: BLE001 - whatever goes wrong, the row must say so
        return _finish_run(row, failure=BenchmarkRaised(str(error)[:REASON_MAX]))
    row.version, row.hardware = VERSION, compute_hardware_hash(row.node.hardware)
    return _finish_run(row)


def _filter_claimed_run(row: BenchmarkRun) -> QuerySet[BenchmarkRun]:
    """Return the row while this run of it goes on. The time of its start is the token of the claim."""
    return BenchmarkRun.objects.filter(pk=row.pk, status=Status.RUNNING, started_at=row.started_at)


def _finish_run(row: BenchmarkRun, *, failure: Statement | None = None) -> bool:
    status, reason = (Status.FAILED, failure.describe()) if failure else (Status.DONE, row.reason)
    with transaction.atomic():
        if not _filter_claimed_run(row).update(status=status):
            return False
        row.status, row.reason, row.ended_at = status, reason[:REASON_MAX], timezone.now()
        row.save()
        event = BenchmarkFailed(failure) if failure else BenchmarkDone()
        record_node_event(row.node, "benchmark", event, actor=row.asked_by)
    return True


def sweep_benchmarks(node: Node, now: datetime) -> BenchmarkRun | None:
    """Return the benchmark to run now, if there is one. Fail those whose worker ended; request one after a change of
    the hardware."""
    lost = now - timedelta(seconds=NUMBERS.benchmark_lost_s)
    for row in BenchmarkRun.objects.filter(node=node, status=Status.RUNNING, started_at__lt=lost):
        _finish_run(row, failure=BenchmarkInterrupted())
    waiting = BenchmarkRun.objects.filter(node=node, status=Status.WANTED).first()
    if waiting is not None:
        return waiting
    done = find_latest_finished_benchmark(node)
    if (
        done is None
        or not node.hardware
        or is_benchmark_current(done, node)
        or Reservation.objects.filter(node=node).exists()
    ):
        return None
    last = find_latest_benchmark(node)
    if last is not None and last.pk != done.pk and last.hardware == compute_hardware_hash(node.hardware):
        return None
    return request_benchmark(node, reason="the hardware or the method of the benchmark has changed")
