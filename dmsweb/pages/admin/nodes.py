"""The admin's list and page of nodes, with their used and free resources."""

from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Any
from uuid import UUID

from django.contrib import admin
from django.db.models import OuterRef, QuerySet, Subquery
from django.http import HttpRequest
from django.urls import reverse
from django.utils import timezone

from capabilities.rules.units import GIB
from deployments.rules.states import ALLOCATION_TERMINAL
from dmsweb.pages.admin.base import (
    ChoiceFilter,
    DetailedAdmin,
    RelatedTable,
    build_related_table,
    render_links,
    render_with_note,
)
from dmsweb.pages.templatetags.dms import amount, badge, time_ago
from dmsweb.pages.templatetags.panel import NOTHING
from node.admin import NodeAdmin, invoke_and_report
from node.machines.rules.gpu_state import GpuStatus, find_gpu_states
from node.machines.rules.hardware import GpuUse
from node.machines.services.balance import build_ledger_account
from node.machines.views import DRAIN
from node.models import Node, Reservation, UsageSample
from node.pages.rules.formats import format_core_number, format_count, format_gib
from node.pages.rules.states import ACTIONS, get_state_label
from node.profile.views import BENCHMARK
from node.selectors import read_row_resources
from node.workers.selectors import WITHOUT_WORKER, compute_node_state


@dataclass(frozen=True, slots=True)
class Capacity:
    """How much of one resource a node offers, how much work has reserved, and how much is otherwise unavailable."""

    offered: int = 0
    used: int = 0
    unavailable: int = 0

    @property
    def free(self) -> int:
        """The amount that is left."""
        return max(0, self.offered - self.used - self.unavailable)


@dataclass(frozen=True, slots=True)
class NodeLoad:
    """A node's resources in hundredths of a core, bytes and cards, and the number of allocations that hold them."""

    cores: Capacity = Capacity()
    memory: Capacity = Capacity()
    gpus: Capacity = Capacity()
    allocation_count: int = 0


def read_node_loads(nodes: Sequence[Node]) -> list[NodeLoad]:
    """Return the load of each node in two queries. The caller selects `onboarding` with the nodes."""
    reservations: dict[UUID, list[Reservation]] = defaultdict(list)
    for reservation in Reservation.objects.filter(node__in=nodes):
        reservations[reservation.node_id].append(reservation)
    newest_sample = UsageSample.objects.filter(node=OuterRef("pk")).order_by("-at").values("pk")[:1]
    sample_ids = Node.objects.annotate(sample_id=Subquery(newest_sample)).values("sample_id")
    gpu_uses = dict(UsageSample.objects.filter(pk__in=sample_ids).values_list("node", "gpus"))
    return [
        _compute_load(node, reservations[node.pk], map(GpuUse.parse, gpu_uses.get(node.pk, ())))
        for node in nodes
    ]


def _compute_load(node: Node, reservations: Sequence[Reservation], gpu_uses: Iterable[GpuUse]) -> NodeLoad:
    if not hasattr(node, "onboarding"):
        return NodeLoad()
    offered = read_row_resources(node.onboarding)
    held = build_ledger_account(reservations, timezone.now()).compute_peak_held()
    gpus = find_gpu_states(offered.gpus, gpu_uses, held.gpus, node.onboarding.gpu_faults)
    return NodeLoad(
        Capacity(offered.cpu_centicores, held.cpu_centicores),
        Capacity(offered.ram_bytes, held.ram_bytes),
        Capacity(
            len(gpus),
            used=sum(gpu.status is GpuStatus.HELD for gpu in gpus),
            unavailable=sum(not gpu.is_usable for gpu in gpus),
        ),
        len(reservations),
    )


class NodeStateFilter(ChoiceFilter):
    """Filters by the state that the list shows."""

    title = parameter_name = "state"

    def list_choices(self) -> Iterable[tuple[str, str]]:
        """Return all states."""
        states = ("ready", "draining", "drained", "not onboarded", *WITHOUT_WORKER)
        return [(state, get_state_label(state)) for state in states]

    def filter_rows(self, rows: QuerySet[Any], value: str) -> QuerySet[Any]:
        """Return the nodes in the state."""
        return rows.filter(pk__in=[node.pk for node in rows if compute_node_state(node) == value])


class CapacityFilter(ChoiceFilter):
    """Filters by the field of `NodeLoad` that `parameter_name` names."""

    steps: tuple[int, ...]
    unit = ""
    unit_size = 1

    def list_choices(self) -> Iterable[tuple[str, str]]:
        """Return the degrees of use, and some free amounts."""
        yield from (("unused", "Unused"), ("used", "In use"), ("full", "None free"))
        yield from ((str(step), f"At least {step}{self.unit} free") for step in self.steps)

    def filter_rows(self, rows: QuerySet[Any], value: str) -> QuerySet[Any]:
        """Return the matching nodes among those that offer the resource."""
        nodes = list(rows)
        matching_ids = [
            node.pk
            for node, load in zip(nodes, read_node_loads(nodes), strict=True)
            if self._matches(getattr(load, str(self.parameter_name)), value)
        ]
        return rows.filter(pk__in=matching_ids)

    def _matches(self, capacity: Capacity, value: str) -> bool:
        if value.isdecimal():
            return capacity.free >= int(value) * self.unit_size
        degrees = {"unused": capacity.used == 0, "used": capacity.used > 0, "full": capacity.free == 0}
        return capacity.offered > 0 and degrees[value]


class CoresFilter(CapacityFilter):
    """Filters by used and free cores."""

    title = parameter_name = "cores"
    steps = (1, 4, 16)
    unit_size = 100


class MemoryFilter(CapacityFilter):
    """Filters by used and free memory."""

    title = parameter_name = "memory"
    steps = (4, 16, 64)
    unit = " GiB"
    unit_size = GIB


class GpusFilter(CapacityFilter):
    """Filters by used and free GPUs."""

    title = "GPUs"
    parameter_name = "gpus"
    steps = (1, 2, 4)


def _render_capacity(capacity: Capacity, format_number: Callable[[int], str], unit: str = "") -> str:
    if not capacity.offered:
        return NOTHING
    note = f"{format_number(capacity.free)}{unit} free"
    if capacity.unavailable:
        note += f", {format_number(capacity.unavailable)}{unit} unavailable"
    return render_with_note(
        f"{format_number(capacity.used)} of {format_number(capacity.offered)}{unit} used", note
    )


@admin.register(Node)
class NodeListAdmin(NodeAdmin, DetailedAdmin[NodeLoad]):
    """Adds the columns, filters and actions to the form of a node."""

    list_display = ["name", "state", "cores", "memory", "gpus", "last_seen", "links"]
    list_filter = [NodeStateFilter, CoresFilter, MemoryFilter, GpusFilter]
    ordering = ["name"]
    search_help_text = "Name or host"
    fieldsets = [
        ("Node", {"fields": ["state", "hostname", "release", "last_seen_at", "created_at"]}),
        ("Capacity", {"fields": ["offer", "cores", "memory", "gpus", "price"]}),
        ("Settings", {"fields": ["location", "allowances"], "classes": ["editable"]}),
        ("Hardware and executors", {"fields": ["hardware", "executors"], "classes": ["collapse"]}),
        ("Firewall", {"fields": ["firewall", "firewall_waived_by"], "classes": ["collapse"]}),
        (
            "Drains and outages",
            {
                "fields": [
                    ("draining_at", "drain_reason", "drain_moves_services", "drain_deadline", "drained_at"),
                    ("left_at", "lost_at", "removed_at"),
                ],
                "classes": ["collapse"],
            },
        ),
    ]
    editable_fields = ("location", "allowances")
    help_texts = {
        "state": "Whether the node accepts new work.",
        "offer": "The share of the machine that workloads may reserve.",
        "cores": "Used means reserved by workloads, whatever their load.",
        "gpus": "A GPU is unavailable if it is faulty, or if its owner is using it.",
    }
    actions = ["benchmark", "drain", "resume"]
    action_warnings = {
        "drain": "These nodes take no new work until you end the drain. Running work continues; "
        "to move or stop services, drain a node from its page in the dashboard."
    }

    def get_queryset(self, request: HttpRequest) -> QuerySet[Any]:
        """Join the offers, which the filters read before Django applies `list_select_related`."""
        return super().get_queryset(request).select_related("onboarding")

    def load_details(self, rows: Sequence[Node]) -> list[NodeLoad]:
        """Return the load of each node."""
        return read_node_loads(rows)

    def describe_row(self, row: Node) -> str:
        """Name the node and count its work."""
        return f"{row.name}, with {format_count(self.get_details(row).allocation_count, 'allocation')}"

    def format_title(self, row: Node) -> str:
        """Return the node's name."""
        return row.name

    def list_row_actions(self, row: Node) -> Iterable[str]:
        """Offer a benchmark, and the start or the end of a drain."""
        return ["benchmark", "resume" if row.draining_at else "drain"]

    def list_related_tables(self, row: Node) -> Iterable[RelatedTable]:
        """Return the node's unfinished allocations and its ports."""
        query = {"node": str(row.pk)}
        allocations = row.allocations.exclude(status__in=ALLOCATION_TERMINAL).order_by("-created_at")
        yield build_related_table(
            "Active allocations",
            allocations.select_related("deployment", "owner"),
            ["display_name", "deployment_link", "owner_link", "reserved", "state", "started"],
            reverse("admin:deployments_allocation_changelist", query=query),
        )
        yield build_related_table(
            "Ports",
            row.ports.order_by("port"),
            ["public_port", "inner_port", "deployment", "service", "state"],
            reverse("admin:node_portreservation_changelist", query=query),
        )

    @admin.display
    def offer(self, node: Node) -> str:
        """The resources that the node offers."""
        return amount(read_row_resources(node.onboarding)) if hasattr(node, "onboarding") else NOTHING

    @admin.display
    def state(self, node: Node) -> str:
        """The state, with the reason of a drain."""
        return render_with_note(badge(compute_node_state(node)), node.drain_reason)

    @admin.display(ordering="onboarding__cpu_centicores")
    def cores(self, node: Node) -> str:
        """The used and free cores."""
        return _render_capacity(self.get_details(node).cores, format_core_number)

    @admin.display(ordering="onboarding__ram_bytes")
    def memory(self, node: Node) -> str:
        """The used and free memory."""
        return _render_capacity(self.get_details(node).memory, format_gib, " GiB")

    @admin.display(description="GPUs")
    def gpus(self, node: Node) -> str:
        """The used and free cards."""
        return _render_capacity(self.get_details(node).gpus, str)

    @admin.display(ordering="last_seen_at")
    def last_seen(self, node: Node) -> str:
        """The time of the worker's last heartbeat."""
        return time_ago(node.last_seen_at)

    @admin.display(description="go to")
    def links(self, node: Node) -> str:
        """Links to what the node holds, and to its page in the dashboard."""
        query = {"node": str(node.pk)}
        return render_links(
            [
                (reverse("admin:deployments_allocation_changelist", query=query), "Allocations"),
                (reverse("admin:node_portreservation_changelist", query=query), "Ports"),
                (reverse("node", args=[node.pk]), "Dashboard"),
            ]
        )

    @admin.action(description="Benchmark")
    def benchmark(self, request: HttpRequest, nodes: QuerySet[Node]) -> None:
        """Start a benchmark on each chosen node."""
        for node in nodes:
            invoke_and_report(request, BENCHMARK, {"Node": str(node.pk)}, node.name, "is being measured")

    @admin.action(description=ACTIONS["drain"].word)
    def drain(self, request: HttpRequest, nodes: QuerySet[Node]) -> None:
        """Keep new work off the chosen nodes."""
        for node in nodes:
            if node.draining_at:  # a second drain would replace the reason and the options of the first
                self.message_user(request, f"{node.name} already takes no new work")
            else:
                invoke_and_report(request, DRAIN, {"Node": str(node.pk)}, node.name, ACTIONS["drain"].done)

    @admin.action(description=ACTIONS["resume"].word)
    def resume(self, request: HttpRequest, nodes: QuerySet[Node]) -> None:
        """End the drain of the chosen nodes."""
        for node in nodes:
            payload = {"Node": str(node.pk), "Drain": False}
            invoke_and_report(request, DRAIN, payload, node.name, ACTIONS["resume"].done)
