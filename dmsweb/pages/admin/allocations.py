"""The admin's list of allocations."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Any

from django.contrib import admin
from django.db.models import Case, CharField, Exists, OuterRef, Q, QuerySet, Value, When
from django.db.models.lookups import In
from django.http import HttpRequest
from django.urls import reverse
from django.utils.text import Truncator

from capabilities.admin import build_fixed_values_filter
from capabilities.paging import prefix_related_fields
from deployments.models import RELATED_DEFERRED_FIELDS, Allocation, Part
from deployments.models.allocation import RESTARTING, STANDING
from deployments.rules.states import AllocationStatus
from deployments.spec.ensemble.model import AllocationType
from dmsweb.pages.admin.columns import (
    DetailedAdmin,
    render_deployment_link,
    render_identity_link,
    render_links,
    render_node_link,
    render_with_note,
)
from dmsweb.pages.admin.filters import ChoiceFilter, DeploymentFilter, NodeFilter, OwnerFilter
from dmsweb.pages.templatetags.dms import amount, badge, said, time_ago
from node.admin import invoke_and_report
from node.machine.rules.executors import list_executor_names
from node.machine.rules.quantities import GIB
from node.models import DOCUMENTS as NODE_DOCUMENTS
from node.pages.rules.states import get_state_label

RESTART = "/dms/node/allocation/restart"
STOP = "/dms/node/allocation/stop"
NOTE_MAX = 120
ON_LOST_SITE = Exists(
    Part.objects.filter(
        deployment=OuterRef("deployment"), site=OuterRef("node__site"), lost_at__isnull=False
    ).exclude(state__in=(Part.State.REVERTING, Part.State.ENDED))
)
# The column and its filter share this expression, so they cannot disagree.
DISPLAY_STATE = Case(
    When(
        status=AllocationStatus.TERMINATED,
        current=True,
        deployment__asleep_at__isnull=False,
        then=Value("sleeping"),
    ),
    When(RESTARTING, then=Value("restarting")),
    When(ON_LOST_SITE, status=AllocationStatus.RUNNING, then=Value("node lost")),
    default=STANDING,
    output_field=CharField(),
)
DISPLAY_STATES = (*AllocationStatus, "sleeping", "restarting", "paused", "evicted", "node lost")
RESOURCE_CHOICES = {
    "gpu": ("With a GPU", Q(granted__gpus__0__isnull=False)),
    **{
        f"{count}-cores": (f"{count} or more cores", Q(granted__cpu__cores__gte=count))
        for count in (1, 4, 16)
    },
    **{
        f"{count}-gib": (f"{count} GiB of memory or more", Q(granted__ram__size__gte=count * GIB))
        for count in (4, 16, 64)
    },
}


class AllocationStateFilter(ChoiceFilter):
    """Filters by the word that the list shows. Several stored states may share it."""

    title = parameter_name = "state"

    def list_choices(self) -> Iterable[tuple[str, str]]:
        """Return each word once."""
        return {word.lower(): word for word in map(get_state_label, DISPLAY_STATES)}.items()

    def filter_rows(self, rows: QuerySet[Any], value: str) -> QuerySet[Any]:
        """Return the allocations with the word."""
        states = [state for state in DISPLAY_STATES if get_state_label(state).lower() == value]
        return rows.filter(In(DISPLAY_STATE, states))


class ResourcesFilter(ChoiceFilter):
    """Finds the large allocations."""

    title = parameter_name = "resources"

    def list_choices(self) -> Iterable[tuple[str, str]]:
        """Return the sizes."""
        return [(value, label) for value, (label, _) in RESOURCE_CHOICES.items()]

    def filter_rows(self, rows: QuerySet[Any], value: str) -> QuerySet[Any]:
        """Return the allocations of at least that size."""
        _, condition = RESOURCE_CHOICES[value]
        return rows.filter(condition)


class InstanceFilter(admin.SimpleListFilter):
    """Lists the instances that serve, unless the person asks for the others."""

    title = "instances"
    parameter_name = "instances"

    def lookups(self, request: HttpRequest, model_admin: Any) -> list[tuple[str, str]]:
        """Return the choices beside the usual one."""
        return [("replaced", "Replaced or waiting"), ("all", "All")]

    def choices(self, changelist: Any) -> Iterator[Any]:
        """Name the usual choice, which Django calls "All"."""
        usual, *others = super().choices(changelist)
        yield from ({**usual, "display": "Current"}, *others)

    def queryset(self, request: HttpRequest, queryset: QuerySet[Any]) -> QuerySet[Any]:
        """Return the chosen instances."""
        return queryset if self.value() == "all" else queryset.filter(current=self.value() != "replaced")


@admin.register(Allocation)
class AllocationAdmin(DetailedAdmin[str]):
    """Allocations: whose they are, where they run, and what they hold."""

    list_display = [
        "name",
        "deployment_link",
        "owner_link",
        "node_link",
        "reserved",
        "state",
        "started",
        "links",
    ]
    list_filter = [
        AllocationStateFilter,
        DeploymentFilter,
        OwnerFilter,
        NodeFilter,
        ResourcesFilter,
        InstanceFilter,
        build_fixed_values_filter("executor", list_executor_names()),
        build_fixed_values_filter("type", tuple(AllocationType)),
    ]
    list_select_related = ["deployment", "owner", "node"]
    list_left_out = (
        "spec",
        *prefix_related_fields("deployment", RELATED_DEFERRED_FIELDS),
        *prefix_related_fields("node", NODE_DOCUMENTS),
    )
    ordering = ["-created_at", "id"]
    search_fields = ["id", "name", "deployment__name", "owner__name", "node__name"]
    search_help_text = "Name or owner"
    readonly_fields = ("state", "reserved", "links")
    actions = ["stop", "restart"]
    action_warnings = {
        "stop": "These allocations stop, and stay stopped. The rest of their deployments continues.",
        "restart": "These allocations are interrupted, and start again.",
    }

    def load_details(self, rows: Sequence[Allocation]) -> list[str]:
        """Return the state of each row. As an annotation of the list, its joins would slow down the count."""
        page = Allocation.objects.filter(pk__in=[row.pk for row in rows])
        states = dict(page.annotate(display_state=DISPLAY_STATE).values_list("pk", "display_state"))
        return [states.get(row.pk, row.status) for row in rows]

    def describe_row(self, row: Allocation) -> str:
        """Name the allocation with its deployment, owner and node."""
        return f"{row.name} of {row.owner}/{row.deployment.name} on {row.node}"

    @admin.display(description="deployment", ordering="deployment__name")
    def deployment_link(self, allocation: Allocation) -> str:
        """The deployment."""
        return render_deployment_link(allocation.deployment)

    @admin.display(description="owner", ordering="owner__name")
    def owner_link(self, allocation: Allocation) -> str:
        """The person or site that owns it."""
        return render_identity_link(allocation.owner)

    @admin.display(description="node", ordering="node__name")
    def node_link(self, allocation: Allocation) -> str:
        """The node."""
        return render_node_link(allocation.node)

    @admin.display(description="resources")
    def reserved(self, allocation: Allocation) -> str:
        """The resources that its node has granted."""
        return amount(allocation.resources)

    @admin.display(ordering="status")
    def state(self, allocation: Allocation) -> str:
        """The state, with the pending step, the health or the reason of a failure."""
        state = self.get_details(allocation)
        notes = {"failed": allocation.why, "running": allocation.health, "restarting": allocation.restart_why}
        note = said(allocation.awaits or notes.get(state))
        return render_with_note(badge(state), Truncator(note).chars(NOTE_MAX))

    @admin.display(ordering="started_at")
    def started(self, allocation: Allocation) -> str:
        """The time of its start."""
        return time_ago(allocation.started_at)

    @admin.display(description="go to")
    def links(self, allocation: Allocation) -> str:
        """Links to the log of this instance, and to its ports."""
        log_query = {"of": allocation.instance_name}
        links = [(reverse("deployment-logs", args=[allocation.deployment_id], query=log_query), "Logs")]
        if allocation.ports and not allocation.node.site and not allocation.ended_at:
            port_query = {"deployment": allocation.deployment_id, "service": allocation.name}
            links.append((reverse("admin:node_portreservation_changelist", query=port_query), "Ports"))
        return render_links(links)

    @admin.action(description="Stop")
    def stop(self, request: HttpRequest, rows: QuerySet[Allocation]) -> None:
        """Stop the chosen allocations."""
        self._invoke_on_each(request, STOP, rows, "is being stopped")

    @admin.action(description="Restart")
    def restart(self, request: HttpRequest, rows: QuerySet[Allocation]) -> None:
        """Start the chosen allocations again."""
        self._invoke_on_each(request, RESTART, rows, "is restarted")

    def _invoke_on_each(
        self, request: HttpRequest, behavior: str, rows: QuerySet[Allocation], success_text: str
    ) -> None:
        for row in rows:
            payload = {
                "ID": row.deployment_id,
                "AllocationName": str(row) if row.current else row.instance_name,
            }
            invoke_and_report(
                request, behavior, payload, f"Allocation {self.describe_row(row)}", success_text
            )
