"""Behaviors of machine capability: benchmark, price, location, and the node's preferences."""

from typing import Any

from pydantic import Field

from capabilities.models import Identity
from node.actors.registry import Call, behavior
from node.actors.rules.message import Message, OnNode
from node.actors.rules.shapes import Shaped
from node.machines.rules.instances import to_public_allocation_id
from node.machines.rules.resources import ResourcesDocument
from node.machines.services.ledger import ledger
from node.models import BenchmarkRun, Node, Reservation
from node.profile import services as benchmarks
from node.profile.rules.benchmark import Figure
from node.profile.rules.preferences import POLICIES, Preferences
from node.profile.services import (
    Located,
    capability_set,
    describe_location_source,
    place_of,
    preferences_set,
)
from node.selectors import find_onboarded_resources, read_row_resources, reservations_visible_to


class BenchmarkRequest(OnNode):
    """A request to benchmark the machine."""

    force: bool = Field(
        False, alias="Force", description="Measure even while work runs, which disturbs that work."
    )


class BenchmarkResponse(Message):
    """The newest benchmark, finished or not."""

    id: int | None = Field(None, alias="ID")
    status: str = Field("never", alias="Status", description="never, wanted, running, done or failed.")
    reason: str = Field("", alias="Reason")
    version: int = Field(
        0, alias="Version", description="Version of the method; figures of two versions are not comparable."
    )
    results: Shaped[dict[str, Figure]] = Field(
        default_factory=dict, alias="Results", description="Value, unit and method by figure."
    )
    asked_at: str = Field("", alias="AskedAt")
    ended_at: str = Field("", alias="EndedAt")
    current: bool = Field(
        False, alias="Current", description="Whether the figures match the present hardware and method."
    )


class MachineCapability(Message):
    """Resources of a machine with their price, location, executors and benchmark figures."""

    resources: Shaped[ResourcesDocument] | None = Field(None, alias="Resources")
    price: dict[str, str] = Field(
        default_factory=dict,
        alias="Price",
        description="Price of one hour: amount (the fixed part) and currency; core, memory and gpu are the amounts for "
        "each core, GiB and GPU.",
    )
    location: Shaped[dict[str, str]] = Field(default_factory=dict, alias="Location")
    located: Shaped[Located] = Field(
        default_factory=Located,
        alias="Located",
        description="from (configured, observed, unknown), detail, hint, and the coordinates that bids name.",
    )
    executors: list[str] = Field(default_factory=list, alias="Executors")
    benchmark: Shaped[dict[str, Figure | str]] = Field(
        default_factory=dict, alias="Benchmark", description="The figures by name, and their time `at`."
    )


class CapabilityResponse(Message):
    """The resources that the machine offers (Registered), has free (Available) and has committed (Locked)."""

    registered: MachineCapability = Field(alias="Registered")
    available: MachineCapability = Field(alias="Available")
    locked: dict[str, Shaped[ResourcesDocument]] = Field(
        default_factory=dict,
        alias="Locked",
        description="Committed resources by allocation: of all people only for operators.",
    )


class CapabilitySetRequest(OnNode):
    """Price, location and name as the owner sets them. A field that is left out keeps its value; an empty price or
    location is removed."""

    price: dict[str, str] | None = Field(
        None,
        alias="Price",
        description='{"core": "0.02", "memory": "0.005", "gpu": "0.40", "currency": "EUR"}, a fixed amount '
        '{"amount": "0.50", "currency": "EUR"}, or both; {"amount": "0"} is free.',
    )
    location: dict[str, str] | None = Field(
        None, alias="Location", description="continent, country, city, coordinates (such as 52.5,13.4)."
    )
    name: str | None = Field(
        None,
        alias="Name",
        max_length=64,
        description="The name of this machine for people, on other sites, too.",
    )


class PreferencesResponse(Message):
    """The preferences of the node."""

    preferences: Shaped[Preferences] = Field(alias="Preferences")
    known: dict[str, str] = Field(
        alias="Known", description="All preferences that can be set, with their meaning."
    )


class PreferencesSetRequest(OnNode):
    """Preferences by name: executors, owner_share, min_price, owners, opening_hours, lock_bids, prefer, idle_gpus,
    gpu_sleep_after, gpu_sleep_after_max, container_rights, ports_own_site, ports_other_sites, interruptible,
    keep_awake, guest_grace, offline_days, guest_mbits."""

    preferences: dict[str, Any] = Field(alias="Preferences")
    whole: bool = Field(True, alias="Whole", description="Remove the preferences that are not named.")


def _build_benchmark_response(row: BenchmarkRun | None, node: Node) -> BenchmarkResponse:
    if row is None:
        return BenchmarkResponse()
    return BenchmarkResponse(
        id=row.pk,
        status=row.status,
        reason=row.reason,
        version=row.version,
        results=row.results,
        asked_at=row.asked_at.isoformat(),
        ended_at=row.ended_at.isoformat() if row.ended_at else "",
        current=benchmarks.is_benchmark_current(row, node),
    )


@behavior(
    "/dms/node/benchmark",
    request=BenchmarkRequest,
    response=BenchmarkResponse,
    changes=True,
    audit="measure [{Node:node}|the machine]",
)
def benchmark(call: Call, request: BenchmarkRequest) -> BenchmarkResponse:
    """Start a benchmark of this machine. The response comes at once; `/dms/node/benchmark/status` returns the
    figures."""
    return _build_benchmark_response(
        benchmarks.request_benchmark(call.node, by=call.invoker.did, force=request.force), call.node
    )


@behavior("/dms/node/benchmark/status", request=OnNode, response=BenchmarkResponse)
def benchmark_status(call: Call, request: OnNode) -> BenchmarkResponse:
    """Return the status and the figures of the newest benchmark."""
    return _build_benchmark_response(benchmarks.find_latest_benchmark(call.node), call.node)


def _build_capability_response(reader: Identity, node: Node) -> CapabilityResponse:
    last_benchmark = benchmarks.find_latest_finished_benchmark(node)
    offer = find_onboarded_resources(node)
    common_fields = {
        "price": node.price,
        "location": place_of(node),
        "located": describe_location_source(node),
        "executors": sorted(name for name, state in node.executors.items() if state.get("available")),
    }
    figures = (
        {
            "at": last_benchmark.ended_at.isoformat() if last_benchmark.ended_at else "",
            **last_benchmark.results,
        }
        if last_benchmark
        else {}
    )
    free = ledger(node).free.document() if offer is not None else None
    locked = reservations_visible_to(reader).filter(node=node, state=Reservation.State.COMMITTED)
    return CapabilityResponse(
        registered=MachineCapability(
            resources=offer and offer.document(), benchmark=figures, **common_fields
        ),
        available=MachineCapability(resources=free, benchmark=figures, **common_fields),
        locked={
            to_public_allocation_id(row.allocation_id): read_row_resources(row).document()
            for row in locked.order_by("created_at")
        },
    )


@behavior("/dms/node/capability/get", request=OnNode, response=CapabilityResponse)
def capability_get(call: Call, request: OnNode) -> CapabilityResponse:
    """Return what this machine offers, what of it is free, and what is committed."""
    return _build_capability_response(call.invoker, call.node)


@behavior(
    "/dms/node/capability/set",
    request=CapabilitySetRequest,
    response=CapabilityResponse,
    changes=True,
    audit="change the name, price or place of [{Node:node}|the machine]",
)
def capability_change(call: Call, request: CapabilitySetRequest) -> CapabilityResponse:
    """Set the hourly price and the location of this machine."""
    return _build_capability_response(
        call.invoker, capability_set(call, price=request.price, location=request.location, name=request.name)
    )


def _build_preferences_response(settings: dict[str, Any]) -> PreferencesResponse:
    titles = {name: policy.title for name, policy in POLICIES.items()}
    return PreferencesResponse(preferences=settings, known=titles)


@behavior("/dms/node/preferences/get", request=OnNode, response=PreferencesResponse)
def preferences_get(call: Call, request: OnNode) -> PreferencesResponse:
    """Return the preferences of this node."""
    return _build_preferences_response(call.node.preferences)


@behavior(
    "/dms/node/preferences/set",
    request=PreferencesSetRequest,
    response=PreferencesResponse,
    changes=True,
    audit="change the preferences of [{Node:node}|the node]",
)
def preferences_change(call: Call, request: PreferencesSetRequest) -> PreferencesResponse:
    """Set the preferences of this node. It declines bid requests that do not match them, with a reason."""
    return _build_preferences_response(preferences_set(call, request.preferences, whole=request.whole))
