"""The admin's list and page of allocations."""

import shlex
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

from django.contrib import admin
from django.db.models import Case, CharField, Exists, OuterRef, Q, QuerySet, Value, When
from django.db.models.lookups import In
from django.http import HttpRequest
from django.urls import reverse
from django.utils.html import format_html
from django.utils.text import Truncator

from capabilities.admin import build_fixed_values_filter
from capabilities.paging import prefix_related_fields
from capabilities.rules.units import GIB
from deployments.ensemble.model import AllocationType
from deployments.models import RELATED_DEFERRED_FIELDS, Allocation, Part
from deployments.models.allocation import PAUSED_INSTANCE, RESTARTING, STANDING
from deployments.rules.states import ALLOCATION_TERMINAL, AllocationStatus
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
    render_links,
    render_node_link,
    render_row_link,
    render_with_note,
)
from dmsweb.pages.templatetags.dms import amount, badge, time_ago
from dmsweb.pages.templatetags.panel import NOTHING
from node.admin import invoke_and_report
from node.machines.rules.executors import list_executor_names
from node.models import DOCUMENTS as NODE_DOCUMENTS
from node.models import PortReservation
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
        "display_name",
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
    fieldsets = [
        ("Allocation", {"fields": ["state", "deployment_link", "owner_link", "node_link", "links"]}),
        ("Workload", {"fields": ["type", "executor", "image_name", "command", "reserved", "exposed"]}),
        ("Times", {"fields": ["created_at", "started_at", "ended_at", "max_duration_s"]}),
        ("Health and outcome", {"fields": ["health", "exit_code", "detail", "warnings"]}),
        ("Network", {"fields": ["dns_name", "priv_addr", "host", "ports"], "classes": ["collapse"]}),
        (
            "Updates and moves",
            {
                "fields": [
                    ("current", "spare", "predecessor", "version"),
                    ("leave_reason", "blocked_by", "blocked_reason"),
                ],
                "classes": ["collapse"],
            },
        ),
        (
            "Interruptions and checkpoints",
            {
                "fields": [
                    ("interruption", "evicted", "resume", "restart_at"),
                    ("checkpoint", "checkpoint_due", "checkpoint_problem", "held_bytes"),
                ],
                "classes": ["collapse"],
            },
        ),
        ("Specification", {"fields": ["spec", "rights", "tariff", "contract"], "classes": ["collapse"]}),
    ]
    exclude = ["deployment", "owner", "node", "replaces"]  # links with better names show these
    help_texts = {
        "owner_link": "The person or site that submitted the deployment.",
        "node_link": "The machine on which this instance was placed.",
        "reserved": "The resources that the node has reserved for this instance.",
        "command": "Empty if the allocation runs the default command of its image.",
        "predecessor": "The instance that this one replaced in an update or a move.",
    }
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
        place = f"{row.owner}/{row.deployment.name} on {row.node}"
        return f"{row.name} of {place}" if format_allocation_name(row) == row.name else place

    def format_title(self, row: Allocation) -> str:
        """Name the allocation with its deployment."""
        title = format_allocation_title(row)
        return title if row.current else f"{title} (not the current instance)"

    def list_row_actions(self, row: Allocation) -> Iterable[str]:
        """Offer a stop and a restart until the instance has ended."""
        return () if row.status in ALLOCATION_TERMINAL else ("restart", "stop")

    def list_related_tables(self, row: Allocation) -> Iterable[RelatedTable]:
        """Return the instance's ports and attempts, and the other allocations of its deployment."""
        yield build_related_table(
            "Published ports",
            PortReservation.objects.filter(allocation_id=row.pk).order_by("port"),
            ["public_port", "inner_port", "state", "since"],
        )
        yield build_related_table(
            "Attempts, newest first",
            row.attempts.order_by("-number"),
            ["number", "why", "started_at", "ended_at", "cause", "exit_code"],
        )
        yield build_related_table(
            "Other allocations of the deployment",
            row.deployment.allocations.exclude(pk=row.pk).select_related("node"),
            ["display_name", "node_link", "reserved", "state", "started"],
            reverse("admin:deployments_allocation_changelist", query={"deployment": row.deployment_id}),
        )

    @admin.display(description="name", ordering="name")
    def display_name(self, allocation: Allocation) -> str:
        """The name of the service, task or single job."""
        return format_allocation_name(allocation)

    @admin.display(description="image")
    def image_name(self, allocation: Allocation) -> str:
        """The image as the owner named it."""
        return allocation.workload.image or NOTHING

    @admin.display
    def command(self, allocation: Allocation) -> str:
        """The command, quoted as for a shell."""
        command = shlex.join(allocation.workload.cmd or ())
        return format_html("<code>{}</code>", command) if command else NOTHING

    @admin.display(description="replaces")
    def predecessor(self, allocation: Allocation) -> str:
        """A link to the replaced instance."""
        replaced = allocation.replaces
        return render_row_link(replaced, self.describe_row(replaced)) if replaced else NOTHING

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
        note = allocation.awaits or notes.get(state) or ""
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
        """Stop the chosen allocations that have not ended."""
        # Sleeping and paused allocations will start again, so the behavior decides about them.
        ended = rows.filter(status__in=ALLOCATION_TERMINAL, deployment__asleep_at=None).exclude(
            PAUSED_INSTANCE
        )
        for row in ended:
            self.message_user(request, f"Allocation {self.describe_row(row)} has already ended")
        self._invoke_on_each(request, STOP, rows.exclude(pk__in=ended), "is being stopped")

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
