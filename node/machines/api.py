"""REST resources of nodes, their reservations, ports, samples and events."""

from typing import Any, ClassVar, TypedDict

from django.db.models import QuerySet
from drf_spectacular.utils import extend_schema
from rest_framework import serializers, viewsets
from rest_framework.decorators import action
from rest_framework.generics import get_object_or_404
from rest_framework.request import Request
from rest_framework.response import Response

from capabilities.caller import get_caller_identity
from node.actors.rules.shapes import build_annotation_schema
from node.machines.rules.gpus import GpuDocument
from node.machines.rules.hardware import GpuUseDocument, HardwareDocument
from node.machines.rules.instances import to_public_allocation_id
from node.machines.rules.ledger import LedgerDocument
from node.machines.services.hardware import usage_of
from node.machines.services.ledger import ledger
from node.machines.services.ports import resolve_port_ranges
from node.models import (
    BenchmarkRun,
    ForeignContainer,
    Node,
    NodeEvent,
    PortReservation,
    Reservation,
    UsageSample,
)
from node.pages.lists import ExportMixin, build_paginated_response, paginated_action
from node.pages.rest_actions import BehaviorAction, BehaviorViewSet, RequestFields
from node.pages.rest_fields import schema_from_return_type
from node.profile.rules.benchmark import Figure
from node.profile.services import Located, describe_location_source, place_of
from node.selectors import (
    benchmarks_visible_to,
    external_containers_visible_to,
    node_events_visible_to,
    node_named,
    nodes_visible_to,
    ports_visible_to,
    reservations_visible_to,
    samples_visible_to,
)
from node.workers.selectors import compute_node_state


class ExecutorReport(TypedDict, total=False):
    """Whether a node can use an executor, and if not, the reason and the remedy."""

    available: bool
    detail: str
    hint: str
    version: str
    platforms: list[str] | None
    unlimited: list[str]
    cannot: list[str]
    router: str
    lost_at: str


class NodeSerializer(serializers.ModelSerializer[Node]):
    """A node: registered, measured and operator-set facts."""

    did = serializers.CharField(source="identity.did", read_only=True)
    onboarded = serializers.BooleanField(read_only=True)
    state = serializers.SerializerMethodField()
    place = serializers.SerializerMethodField()
    allowances = serializers.SerializerMethodField()
    located = serializers.SerializerMethodField()
    public_ports = serializers.SerializerMethodField()

    shapes: ClassVar = {
        "hardware": HardwareDocument,
        "executors": dict[str, ExecutorReport],
        "location": dict[str, str],
        "price": dict[str, str],
    }

    class Meta:
        model = Node
        fields = (
            "id",
            "name",
            "did",
            "peer_id",
            "cid",
            "onboarded",
            "hostname",
            "hardware",
            "executors",
            "location",
            "place",
            "located",
            "price",
            "allowances",
            "public_ports",
            "draining_at",
            "drained_at",
            "drain_reason",
            "state",
            "release",
            "last_seen_at",
            "left_at",
            "lost_at",
            "created_at",
        )

    def get_allowances(self, node: Node) -> list[str]:
        """Return the allowances for everybody; `/dms/allowance/list` also has those for people and teams."""
        return node.allowances

    def get_public_ports(self, node: Node) -> dict[str, str]:
        """Return the ranges of public ports that the node offers to people of its own site, and to other sites."""
        return {
            name: str(resolve_port_ranges(node, own=own).named)
            for name, own in (("own_site", True), ("other_sites", False))
        }

    def get_state(self, node: Node) -> str:
        """Return the node's state: ready, draining, drained, not onboarded, offline, node lost or unknown."""
        return compute_node_state(node)

    def get_place(self, node: Node) -> dict[str, str]:
        """Return continent, country and city as the owner has set them, else as observed."""
        return place_of(node)

    @schema_from_return_type
    def get_located(self, node: Node) -> Located:
        """Return the source of the place (configured, observed, unknown), how many peers observed it, and how to set
        it."""
        return describe_location_source(node)


class SampleSerializer(serializers.ModelSerializer[UsageSample]):
    """The usage of the machine at one moment."""

    shapes: ClassVar = {"gpus": list[GpuUseDocument]}

    class Meta:
        model = UsageSample
        fields = ("at", "cpu_percent", "ram_used_bytes", "disk_used_bytes", "gpus")


class AllocationId(serializers.CharField):
    """The key of an instance, shown as the id of its allocation."""

    def __init__(self, **options: Any) -> None:
        super().__init__(read_only=True, **options)

    def to_representation(self, value: str) -> str:
        """Return the id."""
        return to_public_allocation_id(value)


class ReservationSerializer(serializers.ModelSerializer[Reservation]):
    """One line of the ledger."""

    allocation_id = AllocationId()
    node = serializers.CharField(source="node.name", read_only=True)
    owner = serializers.CharField(source="owner.did", read_only=True)

    shapes: ClassVar = {"gpus": list[GpuDocument], "predecessors": list[str]}

    class Meta:
        model = Reservation
        fields = (
            "allocation_id",
            "deployment_id",
            "node",
            "owner",
            "state",
            "cpu_centicores",
            "ram_bytes",
            "disk_bytes",
            "gpus",
            "created_at",
            "expires_at",
            "predecessors",
        )


class PortSerializer(serializers.ModelSerializer[PortReservation]):
    """One port that is reserved for an allocation."""

    allocation_id = AllocationId()
    node = serializers.CharField(source="node.name", read_only=True)

    class Meta:
        model = PortReservation
        fields = ("id", "port", "node", "allocation_id", "heir", "created_at")
        extra_kwargs: ClassVar = {"heir": {"source": "is_waiting"}}


class ForeignContainerSerializer(serializers.ModelSerializer[ForeignContainer]):
    """An external container: one on the node's engine that the node did not start. A limit is null where there is
    none."""

    class Meta:
        model = ForeignContainer
        fields = (
            "container_id",
            "name",
            "image",
            "executor",
            "state",
            "since",
            "other_node",
            "cpu_limit_centicores",
            "ram_limit_bytes",
            "cpu_percent",
            "ram_used_bytes",
            "seen_at",
        )


class BenchmarkSerializer(serializers.ModelSerializer[BenchmarkRun]):
    """One benchmark of a node."""

    shapes: ClassVar = {"results": dict[str, Figure]}

    class Meta:
        model = BenchmarkRun
        fields = ("id", "status", "reason", "version", "results", "asked_at", "started_at", "ended_at")


class NodeEventSerializer(serializers.ModelSerializer[NodeEvent]):
    """One line of a node's timeline."""

    node = serializers.CharField(source="node.name", read_only=True)

    shapes: ClassVar = {"fields": dict[str, Any]}

    class Meta:
        model = NodeEvent
        fields = ("id", "at", "node", "actor", "kind", "text", "code", "fields", "data")


class NodeViewSet(BehaviorViewSet, viewsets.ReadOnlyModelViewSet[Node]):
    """The nodes of this site."""

    capability: ClassVar = {
        "ledger": "/dms/node/resources",
        "foreign": "/dms/node/container/list",
        "": "/dms/node/hardware",
    }
    verbs: ClassVar = {
        "partial_update": BehaviorAction("/dms/node/capability/set"),
        "onboard": BehaviorAction("/dms/node/onboarding/onboard"),
        "offboard": BehaviorAction("/dms/node/onboarding/offboard"),
        "drain": BehaviorAction("/dms/node/drain"),
        "benchmark": BehaviorAction("/dms/node/benchmark"),
        "destroy": BehaviorAction("/dms/node/workers/end"),
    }
    addressed = ("node",)
    serializer_class = NodeSerializer
    queryset = Node.objects.none()
    filterset_fields: ClassVar = ["name"]
    ordering_fields: ClassVar = ["name", "created_at", "last_seen_at"]
    search_fields: ClassVar = ["name", "hostname", "peer_id", "identity__did"]
    ordering: ClassVar = ["name"]

    def get_queryset(self) -> QuerySet[Node]:
        """Return what the caller may see."""
        rows = nodes_visible_to(get_caller_identity(self.request)).select_related("onboarding")
        return rows.prefetch_related("allowed")

    @paginated_action(SampleSerializer)
    def samples(self, request: Request, pk: str = "") -> Response:
        """List the node's usage samples, newest first."""
        rows = samples_visible_to(get_caller_identity(request)).filter(node=self.get_object()).order_by("-at")
        return build_paginated_response(self, rows)

    @paginated_action(NodeEventSerializer)
    def events(self, request: Request, pk: str = "") -> Response:
        """List the node's timeline, newest first."""
        rows = (
            node_events_visible_to(get_caller_identity(request))
            .filter(node=self.get_object())
            .order_by("-at")
        )
        return build_paginated_response(self, rows)

    @paginated_action(ForeignContainerSerializer)
    def foreign(self, request: Request, pk: str = "") -> Response:
        """List the external containers on the node's engines; for administrators of the node."""
        rows = (
            external_containers_visible_to(get_caller_identity(request))
            .filter(node=self.get_object())
            .order_by("name", "pk")
        )
        return build_paginated_response(self, rows)

    @paginated_action(BenchmarkSerializer)
    def benchmarks(self, request: Request, pk: str = "") -> Response:
        """List the benchmarks of the node, newest first."""
        rows = benchmarks_visible_to(get_caller_identity(request)).filter(node=self.get_object())
        return build_paginated_response(self, rows.order_by("-asked_at", "-pk"))

    @extend_schema(responses={200: build_annotation_schema(LedgerDocument)})
    @action(detail=True)
    def ledger(self, request: Request, pk: str = "") -> Response:
        """Return the onboarded, committed, allocated and free resources, and what other programs on the machine
        use."""
        node = self.get_object()
        return Response(ledger(node, usage_of(node)).view())

    def get_object(self) -> Node:
        """Return the node with the id or name of the address, unfiltered by the parameters of an action."""
        node: Node = get_object_or_404(self.get_queryset(), pk=node_named(self.key).pk)
        return node

    def row(self) -> RequestFields:
        """Name the node by its id from here on: the verb may change its name."""
        self.kwargs["pk"] = str(node_named(self.key).pk)
        return super().row()


class NodeEventViewSet(ExportMixin, viewsets.ReadOnlyModelViewSet[NodeEvent]):
    """The timelines of all nodes together."""

    capability: ClassVar = "/dms/node/hardware"
    serializer_class = NodeEventSerializer
    queryset = NodeEvent.objects.none()
    filterset_fields: ClassVar = {
        "node": ["exact"],
        "node__name": ["exact"],
        "actor": ["exact"],
        "kind": ["exact", "in"],
        "at": ["gte", "lte"],
    }
    ordering_fields: ClassVar = ["at", "id"]
    search_fields: ClassVar = ["text"]
    ordering: ClassVar = ["-at", "-id"]

    def get_queryset(self) -> QuerySet[NodeEvent]:
        """Return what the caller may see."""
        return node_events_visible_to(get_caller_identity(self.request))


class ReservationViewSet(viewsets.ReadOnlyModelViewSet[Reservation]):
    """The lines of the ledger: committed and allocated resources with their owners."""

    capability: ClassVar = "/dms/node/resources"
    serializer_class = ReservationSerializer
    queryset = Reservation.objects.none()
    lookup_field = "allocation_id"
    lookup_value_regex = "[^/]+"
    filterset_fields: ClassVar = ["state", "deployment_id", "node__name"]
    ordering_fields: ClassVar = ["created_at", "allocation_id"]
    search_fields: ClassVar = ["allocation_id", "deployment_id"]
    ordering: ClassVar = ["-created_at", "-pk"]

    def get_queryset(self) -> QuerySet[Reservation]:
        """Return what the caller may see."""
        return reservations_visible_to(get_caller_identity(self.request))

    def get_object(self) -> Reservation:
        """Return the line of an allocation. While a successor waits it has two, and the older one is meant."""
        key = self.kwargs["allocation_id"]
        lines = self.get_queryset().filter(deployment_id=key.partition("_")[0]).order_by("created_at")
        return (
            next((line for line in lines if to_public_allocation_id(line.allocation_id) == key), None)
            or super().get_object()
        )


class PortViewSet(viewsets.ReadOnlyModelViewSet[PortReservation]):
    """The reserved ports."""

    capability: ClassVar = "/dms/node/resources"
    serializer_class = PortSerializer
    queryset = PortReservation.objects.none()
    filterset_fields: ClassVar = ["port", "allocation_id", "node__name"]
    ordering_fields: ClassVar = ["port", "created_at"]
    search_fields: ClassVar = ["allocation_id"]
    ordering: ClassVar = ["port", "pk"]

    def get_queryset(self) -> QuerySet[PortReservation]:
        """Return what the caller may see."""
        return ports_visible_to(get_caller_identity(self.request))
