"""The admin's list and page of public ports, with who holds each."""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any

from django.contrib import admin
from django.db.models import Q, QuerySet
from django.http import HttpRequest, HttpResponse

from capabilities.models import Identity
from capabilities.paging import prefix_related_fields
from deployments.models import Allocation
from dmsweb.pages.admin.base import (
    ChoiceFilter,
    DeploymentFilter,
    DetailedAdmin,
    NodeFilter,
    OwnerFilter,
    RelatedTable,
    build_related_table,
    format_allocation_name,
    format_allocation_title,
    render_deployment_link,
    render_identity_link,
    render_node_link,
    render_row_link,
    render_with_note,
)
from dmsweb.pages.templatetags.dms import badge, time_ago
from dmsweb.pages.templatetags.panel import NOTHING
from node.models import DOCUMENTS as NODE_DOCUMENTS
from node.models import PortReservation, Reservation

PORT_DIGITS_MAX = 5


@dataclass(frozen=True, slots=True)
class PortHolder:
    """The holder of a port. Until its allocation exists, only the ledger knows the owner."""

    allocation: Allocation | None
    owner: Identity | None


def _select_holders() -> QuerySet[Allocation]:
    return Allocation.objects.filter(pk__in=PortReservation.objects.values("allocation_id"))


def _match_allocations(condition: Q) -> Q:
    return Q(allocation_id__in=_select_holders().filter(condition).values("pk"))


def _match_holders(condition: Q) -> Q:
    """Match the ports whose allocation or ledger entry meets a condition on the fields that both have."""
    reservations = Reservation.objects.filter(condition)
    return _match_allocations(condition) | Q(allocation_id__in=reservations.values("allocation_id"))


def _list_inner_ports() -> Iterator[tuple[int, int]]:
    """Yield the id of each port reservation with its inner port. SQLite cannot search the JSON list that has them."""
    bindings = {allocation.pk: allocation.bindings for allocation in _select_holders().only("ports")}
    for pk, allocation_id, port in PortReservation.objects.values_list("pk", "allocation_id", "port"):
        yield from (
            (pk, binding.private) for binding in bindings.get(allocation_id, ()) if binding.public == port
        )


def _match_inner_port(number: int) -> Q:
    return Q(pk__in=[pk for pk, inner_port in _list_inner_ports() if inner_port == number])


def _select_unpublished_listeners(port: int) -> QuerySet[Allocation]:
    """Return the running or sleeping allocations that have this port inside, but no public port for it here."""
    publishers = PortReservation.objects.filter(_match_inner_port(port)).values("allocation_id")
    return Allocation.objects.filter(
        Q(status=Allocation.Status.RUNNING) | Q(deployment__asleep_at__isnull=False, current=True),
        exposed__regex=rf"(^| ){port}( |$)",
    ).exclude(pk__in=publishers)


def _is_port_number(word: str) -> bool:
    return word.isdecimal() and len(word) <= PORT_DIGITS_MAX


def is_port_in_use(word: str) -> bool:
    """Return whether the word is a port number for which the list has a result."""
    if not _is_port_number(word):
        return False
    port = int(word)
    reservations = PortReservation.objects.filter(Q(port=port) | _match_inner_port(port))
    return reservations.exists() or _select_unpublished_listeners(port).exists()


class PortDeploymentFilter(DeploymentFilter):
    """Filters ports by deployment."""

    def filter_rows(self, rows: QuerySet[Any], value: str) -> QuerySet[Any]:
        """Return the ports of the deployment."""
        return rows.filter(_match_holders(Q(deployment_id=value)))


class PortOwnerFilter(OwnerFilter):
    """Filters ports by owner."""

    def filter_rows(self, rows: QuerySet[Any], value: str) -> QuerySet[Any]:
        """Return the ports of the owner."""
        return rows.filter(_match_holders(Q(owner=value)))


class ServiceFilter(ChoiceFilter):
    """Filters ports by the name of their service."""

    title = parameter_name = "service"

    def list_choices(self) -> Iterable[tuple[str, str]]:
        """Return the names of the services that hold ports."""
        return [(name, name) for name in sorted(set(_select_holders().values_list("name", flat=True)))]

    def filter_rows(self, rows: QuerySet[Any], value: str) -> QuerySet[Any]:
        """Return the ports of the services with the name."""
        return rows.filter(_match_allocations(Q(name=value)))


class PublicPortFilter(ChoiceFilter):
    """Filters by the port on the node."""

    title = "public port"
    parameter_name = "port"

    def list_choices(self) -> Iterable[tuple[str, str]]:
        """Return the reserved ports."""
        ports = PortReservation.objects.order_by("port").values_list("port", flat=True).distinct()
        return [(str(port), str(port)) for port in ports]

    def filter_rows(self, rows: QuerySet[Any], value: str) -> QuerySet[Any]:
        """Return the reservations of the port on all nodes."""
        return rows.filter(port=value)


class InnerPortFilter(ChoiceFilter):
    """Filters by the port on which the service listens."""

    title = "inner port"
    parameter_name = "inner"

    def list_choices(self) -> Iterable[tuple[str, str]]:
        """Return the inner ports that have a public one."""
        return [(str(port), str(port)) for port in sorted({port for _, port in _list_inner_ports()})]

    def filter_rows(self, rows: QuerySet[Any], value: str) -> QuerySet[Any]:
        """Return the public ports that lead to it."""
        return rows.filter(_match_inner_port(int(value)))


@admin.register(PortReservation)
class PortAdmin(DetailedAdmin[PortHolder]):
    """The reserved ports of the site's nodes."""

    list_display = [
        "public_port",
        "inner_port",
        "deployment",
        "service",
        "owner",
        "node_link",
        "state",
        "since",
    ]
    list_filter = [
        PortDeploymentFilter,
        ServiceFilter,
        PortOwnerFilter,
        NodeFilter,
        PublicPortFilter,
        InnerPortFilter,
    ]
    list_select_related = ["node"]
    list_left_out = prefix_related_fields("node", NODE_DOCUMENTS)
    ordering = ["port", "node__name", "is_waiting"]
    search_fields = ["allocation_id"]
    search_help_text = "Port or name"
    change_list_template = "admin/ports.html"
    fieldsets = [
        ("Port", {"fields": ["state", "port", "inner_port", "node", "created_at"]}),
        ("Holder", {"fields": ["service", "deployment", "owner"]}),
    ]
    help_texts = {
        "state": "The port is in use while its holder runs, and reserved before that.",
        "inner_port": "The port inside the container, to which the node forwards connections.",
        "service": "The allocation that holds the port. Empty until the allocation has been created.",
        "owner": "The person or site that submitted the deployment.",
    }

    def changelist_view(self, request: HttpRequest, extra_context: Any = None) -> HttpResponse:
        """Answer the search for a port number also with the services that do not publish that port."""
        context = dict(extra_context or {})
        if _is_port_number(word := request.GET.get("q", "").strip()):
            context["unpublished"] = build_related_table(
                f"Services with the unpublished port {word}",
                _select_unpublished_listeners(int(word)).select_related("deployment", "owner", "node"),
                ["display_name", "deployment_link", "owner_link", "node_link", "state"],
            )
        return super().changelist_view(request, context)

    def format_title(self, row: PortReservation) -> str:
        """Name the port with its node and its holder."""
        allocation = self.get_details(row).allocation
        title = f"Port {row.port} on {row.node.name}"
        return f"{title}, for {format_allocation_title(allocation)}" if allocation else title

    def list_related_tables(self, row: PortReservation) -> Iterable[RelatedTable]:
        """Return the holder's other ports, and the other reservations of this port during an update."""
        others = PortReservation.objects.exclude(pk=row.pk).order_by("port")
        columns = ["public_port", "inner_port", "deployment", "service", "state"]
        yield build_related_table(
            "Other ports of the service", others.filter(allocation_id=row.allocation_id), columns
        )
        yield build_related_table(
            "Other reservations of this port", others.filter(node=row.node, port=row.port), columns
        )

    def get_search_results(
        self, request: HttpRequest, queryset: QuerySet[Any], search_term: str
    ) -> tuple[QuerySet[Any], bool]:
        """Take a number for a public or inner port, and any other word for a part of a name or id."""
        for word in search_term.split():
            if _is_port_number(word):
                queryset = queryset.filter(Q(port=int(word)) | _match_inner_port(int(word)))
            else:
                queryset = queryset.filter(
                    Q(allocation_id__icontains=word)
                    | Q(node__name__icontains=word)
                    | _match_allocations(Q(deployment__name__icontains=word))
                    | _match_holders(Q(owner__name__icontains=word))
                )
        return queryset, False

    def load_details(self, rows: Sequence[PortReservation]) -> list[PortHolder]:
        """Return the holder of each port."""
        ids = {row.allocation_id for row in rows}
        allocations = Allocation.objects.select_related("deployment", "owner").defer("spec").in_bulk(ids)
        reservations = Reservation.objects.filter(allocation_id__in=ids).select_related("owner")
        owners = {reservation.allocation_id: reservation.owner for reservation in reservations}
        owners |= {allocation.pk: allocation.owner for allocation in allocations.values()}
        return [PortHolder(allocations.get(row.allocation_id), owners.get(row.allocation_id)) for row in rows]

    @admin.display(ordering="port")
    def public_port(self, row: PortReservation) -> str:
        """The port on the node."""
        return str(row.port)

    @admin.display
    def inner_port(self, row: PortReservation) -> str:
        """The port on which the service listens, for each protocol."""
        allocation = self.get_details(row).allocation
        if allocation is None:
            return NOTHING
        bindings = [binding for binding in allocation.bindings if binding.public == row.port]
        return ", ".join(f"{binding.private}/{binding.protocol}" for binding in bindings) or NOTHING

    @admin.display
    def deployment(self, row: PortReservation) -> str:
        """The deployment that holds it."""
        allocation = self.get_details(row).allocation
        return render_deployment_link(allocation.deployment) if allocation else NOTHING

    @admin.display
    def service(self, row: PortReservation) -> str:
        """The allocation that holds it."""
        allocation = self.get_details(row).allocation
        return render_row_link(allocation, format_allocation_name(allocation)) if allocation else NOTHING

    @admin.display
    def owner(self, row: PortReservation) -> str:
        """The person or site that holds it."""
        owner = self.get_details(row).owner
        return render_identity_link(owner) if owner else NOTHING

    @admin.display(description="node", ordering="node__name")
    def node_link(self, row: PortReservation) -> str:
        """The node."""
        return render_node_link(row.node)

    @admin.display
    def state(self, row: PortReservation) -> str:
        """Whether the holder uses the port, or is next in line for it."""
        if row.is_waiting:
            return render_with_note(badge("waiting"), "until its holder releases it")
        allocation = self.get_details(row).allocation
        return badge(
            "in use" if allocation and allocation.status == Allocation.Status.RUNNING else "reserved"
        )

    @admin.display(ordering="created_at")
    def since(self, row: PortReservation) -> str:
        """The time of the reservation."""
        return time_ago(row.created_at)
