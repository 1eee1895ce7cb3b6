"""The admin pages of deployments. They change things only by invoking behaviors."""

import shlex
from collections.abc import Iterable
from typing import Any

from django.contrib import admin
from django.core.exceptions import PermissionDenied
from django.db.models import OuterRef, QuerySet, Subquery
from django.http import Http404, HttpRequest, HttpResponse
from django.utils.safestring import SafeString

from capabilities.admin import ReadOnlyAdmin, build_fixed_values_filter
from capabilities.caller import get_caller_identity
from capabilities.paging import prefix_related_fields
from deployments.arrays import admin as _arrays  # noqa: F401
from deployments.chains import admin as _chains  # noqa: F401
from deployments.costs import admin as _costs  # noqa: F401
from deployments.datasets import admin as _datasets  # noqa: F401
from deployments.models import (
    RELATED_DEFERRED_FIELDS,
    AcceptedSite,
    AllocationAttempt,
    AllocationSample,
    AllocationSecrets,
    AllocationTombstone,
    Deployment,
    DeploymentEvent,
    ExecSession,
    Hook,
    HookCall,
    JobShell,
    LendingPause,
    MetricsSummary,
    OwnMachinesRule,
    QueueGroup,
    Quota,
    ResultsVersion,
    Secret,
    ServiceToken,
    Sharing,
    SshLogin,
    SubnetClient,
    Update,
    Version,
    Visit,
    VmImage,
    WebAddress,
)
from deployments.networks import admin as _networks  # noqa: F401
from deployments.pages.detail import build_deployment_page
from deployments.pages.form.views import deployment_new
from deployments.queue.views import SET_WEIGHT
from deployments.queue.views import queue as queue_page
from deployments.quotas.views import SET as SET_QUOTA
from deployments.quotas.views import quota_page
from deployments.remote import admin as _remote  # noqa: F401  (Django finds only this module by itself)
from deployments.rules.events import EventKind
from deployments.schedules import admin as _schedules  # noqa: F401
from deployments.transfers import admin as _transfers  # noqa: F401
from deployments.usage import admin as _usage  # noqa: F401
from deployments.views import (
    DELETE,
    NEW,
    SHUTDOWN,
    deployment_delete,
    deployment_shutdown,
    deployment_start,
)
from node.actors.invocation import can_invoke
from node.admin import ReservationAdmin, invoke_and_report, render_state_badge
from node.models import DOCUMENTS as NODE_DOCUMENTS
from node.models import Reservation
from node.pages.panel import render_in_admin

# The actions of the buttons on the page of a deployment.
BUTTON_VIEWS = {"shutdown": deployment_shutdown, "start": deployment_start, "delete": deployment_delete}


def shut_down_deployments(request: HttpRequest, keys: Iterable[str]) -> None:
    """Shut each deployment down in the name of the person who uses the admin, and show each result."""
    invoke_on_deployments(request, SHUTDOWN, keys, "is being shut down")


def invoke_on_deployments(
    request: HttpRequest, behavior: str, keys: Iterable[str], success_text: str
) -> None:
    """Invoke a behavior with each deployment's id, and show each result."""
    for key in list(keys):
        invoke_and_report(request, behavior, {"ID": key}, f"Deployment {key[:8]}", success_text)


@admin.register(Deployment)
class DeploymentAdmin(ReadOnlyAdmin):
    """Deployments."""

    list_display = ["name", "short", "status_shown", "owner", "orchestrator", "created_at", "reason"]
    list_filter = ["status", "only_tasks"]
    list_select_related = ["owner", "orchestrator"]
    list_left_out = (*RELATED_DEFERRED_FIELDS, *prefix_related_fields("orchestrator", NODE_DOCUMENTS))
    search_fields = ["name", "id", "owner__name"]
    actions = ["shut_down", "delete_ended"]
    action_warnings = {
        "shut_down": "All services and tasks of these deployments stop.",
        "delete_ended": "This cannot be undone.",
    }
    change_form_template = "admin/deployment.html"

    def get_queryset(self, request: HttpRequest) -> QuerySet[Any]:
        """Leave out deleted deployments, whose rows the site removes a moment later."""
        return super().get_queryset(request).filter(delete_wanted=False)

    def has_add_permission(self, request: HttpRequest) -> bool:
        """Return whether the person may deploy."""
        return can_invoke(get_caller_identity(request), NEW)

    def add_view(self, request: HttpRequest, form_url: str = "", extra_context: Any = None) -> HttpResponse:
        """Deploy with the form and the editor that all people use."""
        return render_in_admin(deployment_new, request)

    def change_view(
        self, request: HttpRequest, object_id: str, form_url: str = "", extra_context: Any = None
    ) -> HttpResponse:
        """Show a deployment with its log. A POST shuts it down, starts it again or deletes it."""
        if request.method == "POST":
            if (act := BUTTON_VIEWS.get(request.POST.get("act", ""))) is None:
                raise PermissionDenied
            return render_in_admin(act, request, pk=object_id)
        row = self.get_object(request, object_id)
        if row is None and "X-Live" in request.headers:
            raise Http404  # the open page then leads to the list and says why
        page = {"page": build_deployment_page(row, get_caller_identity(request))} if row else {}
        return super().change_view(request, object_id, form_url, page | (extra_context or {}))

    def describe_row(self, row: Deployment) -> str:
        """Name the deployment with its owner."""
        return f"{row.owner}/{row.name}"

    @admin.display(description="id")
    def short(self, row: Deployment) -> str:
        """The beginning of the id."""
        return row.pk[:8]

    @admin.display(description="status", ordering="status")
    def status_shown(self, row: Deployment) -> SafeString:
        """The status in its colour."""
        return render_state_badge(row.shown)

    @admin.action(description="Shut down")
    def shut_down(self, request: HttpRequest, rows: QuerySet[Any]) -> None:
        """Stop the allocations of the chosen deployments."""
        shut_down_deployments(request, rows.values_list("pk", flat=True))

    @admin.action(description="Delete ended deployments with their logs and timelines")
    def delete_ended(self, request: HttpRequest, rows: QuerySet[Any]) -> None:
        """Delete the chosen deployments; a tombstone of each allocation stays."""
        invoke_on_deployments(request, DELETE, rows.values_list("pk", flat=True), "is deleted")


@admin.register(AllocationTombstone)
class AllocationTombstoneAdmin(ReadOnlyAdmin):
    """Tombstones: the records that remain of deleted allocations."""

    list_display = ["name", "deployment_name", "owner_did", "status", "started_at", "ended_at", "deleted_at"]
    list_filter = ["executor", "status"]
    search_fields = ["allocation_id", "deployment_name", "owner_did", "image"]


@admin.register(Version)
class VersionAdmin(ReadOnlyAdmin):
    """Versions: what people asked for, as they submitted it and as it was parsed."""

    list_display = ["deployment", "number", "author", "note", "created_at"]
    list_select_related = ["deployment"]
    list_left_out = (
        "source",
        "ensemble",
        "compose_file",
        *prefix_related_fields("deployment", RELATED_DEFERRED_FIELDS),
    )
    ordering = ["-created_at", "id"]
    search_fields = ["deployment__name", "deployment__id"]

    def get_queryset(self, request: HttpRequest) -> QuerySet[Any]:
        """Leave out those of deleted deployments."""
        return super().get_queryset(request).filter(deployment__delete_wanted=False)


@admin.register(Update)
class UpdateAdmin(ReadOnlyAdmin):
    """Updates: the changes of running deployments from one version to another."""

    list_display = ["deployment", "version", "previous", "state", "reason", "changed_at"]
    list_filter = ["state"]
    list_select_related = ["deployment", "version", "previous"]
    list_left_out = (
        *prefix_related_fields("deployment", RELATED_DEFERRED_FIELDS),
        *(
            name
            for side in ("version", "previous")
            for name in prefix_related_fields(side, ("source", "ensemble", "compose_file"))
        ),
    )
    ordering = ["-created_at", "id"]
    search_fields = ["deployment__name", "deployment__id"]

    def get_queryset(self, request: HttpRequest) -> QuerySet[Any]:
        """Leave out those of deleted deployments."""
        return super().get_queryset(request).filter(deployment__delete_wanted=False)


@admin.register(AllocationSample)
class AllocationSampleAdmin(ReadOnlyAdmin):
    """Samples of the resources that allocations used."""

    list_display = ["allocation_id", "at", "cpu_percent", "ram_used_bytes", "ram_limit_bytes", "pids"]
    search_fields = ["allocation__id"]
    show_full_result_count = False


@admin.register(DeploymentEvent)
class DeploymentEventAdmin(ReadOnlyAdmin):
    """Timelines of deployments."""

    list_display = ["at", "deployment", "kind", "text", "actor"]
    list_filter = [build_fixed_values_filter("kind", tuple(EventKind))]
    ordering = ["-at", "-id"]
    list_select_related = ["deployment"]
    list_left_out = prefix_related_fields("deployment", RELATED_DEFERRED_FIELDS)
    search_fields = ["text"]


@admin.register(ExecSession)
class ExecSessionAdmin(ReadOnlyAdmin):
    """Commands that people ran inside allocations."""

    list_display = ["created_at", "allocation", "owner", "command_line", "exit_code", "reason", "ended_at"]
    list_select_related = ["allocation", "owner"]
    search_fields = ["allocation__id", "owner__name"]

    @admin.display(description="command")
    def command_line(self, row: ExecSession) -> str:
        """Return the command as people type it."""
        return shlex.join(map(str, row.command or ()))


@admin.register(SshLogin)
class SshLoginAdmin(ReadOnlyAdmin):
    """People whose ssh sessions may have left processes in an allocation."""

    list_display = ["allocation", "owner", "user", "revoked"]
    list_select_related = ["allocation", "owner"]
    search_fields = ["allocation__id", "owner__name"]


@admin.register(JobShell)
class JobShellAdmin(ReadOnlyAdmin):
    """Shells in ended jobs, which cannot start meanwhile."""

    list_display = ["job", "deployment", "is_storing"]
    list_select_related = ["job", "deployment"]
    search_fields = ["job__id"]


@admin.register(WebAddress)
class WebAddressAdmin(ReadOnlyAdmin):
    """The addresses under which browsers open ports of services."""

    list_display = [
        "name",
        "domain",
        "owner",
        "deployment_name",
        "allocation",
        "port",
        "access",
        "created_at",
    ]
    list_filter = ["access"]
    list_select_related = ["owner"]
    search_fields = ["name", "deployment_name", "owner__name"]


@admin.register(Visit)
class VisitAdmin(ReadOnlyAdmin):
    """Browsers that people have let into services."""

    list_display = ["address", "identity", "created_at", "entered_at", "expires_at"]
    list_select_related = ["address", "identity"]
    search_fields = ["address__name", "identity__name"]
    exclude = ["login", "digest"]


@admin.register(ServiceToken)
class ServiceTokenAdmin(ReadOnlyAdmin):
    """Tokens with which programs reach services."""

    list_display = ["key", "name", "address", "identity", "created_at", "expires_at"]
    list_select_related = ["address", "identity"]
    search_fields = ["key", "name", "address__name", "identity__name"]
    exclude = ["digest"]


@admin.register(Hook)
class HookAdmin(ReadOnlyAdmin):
    """Secret addresses that apply a deployment again."""

    list_display = ["deployment", "maker", "pull", "created_at", "expires_at"]
    list_select_related = ["deployment", "maker"]
    search_fields = ["deployment__name", "maker__name"]
    exclude = ["digest"]


@admin.register(HookCall)
class HookCallAdmin(ReadOnlyAdmin):
    """Requests to hooks, and what has become of them."""

    list_display = ["event", "hook", "state", "version", "at"]
    list_select_related = ["hook"]
    list_filter = ["state"]
    search_fields = ["event", "delivery", "hook__deployment__name"]


@admin.register(SubnetClient)
class SubnetClientAdmin(ReadOnlyAdmin):
    """Computers in the private networks of deployments."""

    list_display = ["id", "name", "deployment", "identity", "created_at", "expires_at"]
    list_select_related = ["deployment", "identity"]
    search_fields = ["id", "name", "identity__name"]


@admin.register(Secret)
class SecretAdmin(ReadOnlyAdmin):
    """Names of secrets. Their values are never shown."""

    list_display = ["name", "owner", "team", "changed_by", "changed_at"]
    list_select_related = ["owner", "team__organisation", "changed_by"]
    search_fields = ["name", "owner__name"]
    exclude = ["sealed"]


@admin.register(VmImage)
class VmImageAdmin(ReadOnlyAdmin):
    """Disk images of virtual machines; people add them on the page Images or with `./dms deployments vm image add`."""

    list_display = ["name", "owner", "state", "size_bytes", "url", "created_at"]
    list_select_related = ["owner"]
    search_fields = ["name", "url"]


@admin.register(AllocationSecrets)
class AllocationSecretsAdmin(ReadOnlyAdmin):
    """Which allocations have had secrets."""

    list_display = ["allocation_id"]
    exclude = ["sealed"]


@admin.register(Sharing)
class SharingAdmin(ReadOnlyAdmin):
    """People with whom a deployment is shared; its owner changes that on its page or with `./dms deployments share`."""

    list_display = ["deployment", "identity", "level"]
    list_filter = ["level"]
    list_select_related = ["deployment", "identity"]
    search_fields = ["deployment__name", "identity__name"]


@admin.register(AcceptedSite)
class AcceptedSiteAdmin(ReadOnlyAdmin):
    """The other sites that people have accepted for their work."""

    list_display = ["identity", "site", "created_at"]
    list_select_related = ["identity"]


@admin.register(OwnMachinesRule)
class OwnMachinesRuleAdmin(ReadOnlyAdmin):
    """The people and teams whose work stays on the machines of this site."""

    list_display = ["__str__"]
    list_select_related = ["identity", "team__organisation"]


@admin.register(LendingPause)
class LendingPauseAdmin(ReadOnlyAdmin):
    """The pauses of lending; the page "Lending" begins and ends them."""

    list_display = ["__str__", "node", "evicts", "until", "created_at"]
    list_select_related = ["node"]


@admin.register(QueueGroup)
class QueueGroupAdmin(ReadOnlyAdmin):
    """The weights of the groups that take turns in the queue."""

    list_display = ["__str__", "weight"]
    list_select_related = ["identity", "team__organisation"]

    def has_add_permission(self, request: HttpRequest) -> bool:
        """Return whether the person may set weights."""
        return can_invoke(get_caller_identity(request), SET_WEIGHT)

    def add_view(self, request: HttpRequest, form_url: str = "", extra_context: Any = None) -> HttpResponse:
        """Show the queue and the weights, with the form that sets them."""
        return render_in_admin(queue_page, request)


@admin.register(Quota)
class QuotaAdmin(ReadOnlyAdmin):
    """Limits of everybody and of single accounts."""

    list_display = [
        "__str__",
        "deployments",
        "cpu_centicores",
        "ram_bytes",
        "disk_bytes",
        "gpus",
        "running_time_s",
    ]
    list_select_related = ["identity"]

    def has_add_permission(self, request: HttpRequest) -> bool:
        """Return whether the person may set limits."""
        return can_invoke(get_caller_identity(request), SET_QUOTA)

    def add_view(self, request: HttpRequest, form_url: str = "", extra_context: Any = None) -> HttpResponse:
        """Show the limits and the use of all accounts, with the form that sets them."""
        return render_in_admin(quota_page, request)


class ReleasableReservationAdmin(ReservationAdmin):
    """The ledger's lines. Each belongs to a deployment, so releasing a line shuts that deployment down."""

    actions = ["release"]
    action_warnings = {"release": "All services and tasks of these deployments stop."}

    def get_queryset(self, request: HttpRequest) -> QuerySet[Any]:
        """Add the name of each line's deployment."""
        names = Deployment.objects.filter(pk=OuterRef("deployment_id")).order_by().values("name")
        rows: QuerySet[Any] = super().get_queryset(request).annotate(deployment_name=Subquery(names))
        return rows

    def describe_row(self, row: Any) -> str:
        """Name the deployment that a release shuts down."""
        return f"{row.owner}/{row.deployment_name or row.deployment_id[:8]} on {row.node}"

    @admin.action(description="Release: shut down the deployments that use these")
    def release(self, request: HttpRequest, rows: QuerySet[Any]) -> None:
        """Shut down the deployment of each line, each only once."""
        shut_down_deployments(request, rows.order_by().values_list("deployment_id", flat=True).distinct())


admin.site.unregister(Reservation)
admin.site.register(Reservation, ReleasableReservationAdmin)


@admin.register(ResultsVersion)
class ResultsVersionAdmin(ReadOnlyAdmin):
    """The stored versions of the results of jobs."""

    list_display = ["allocation_id", "attempt", "is_final", "taken_at", "size_bytes", "fetched_at"]
    search_fields = ["allocation__id", "digest"]


@admin.register(MetricsSummary)
class MetricsSummaryAdmin(ReadOnlyAdmin):
    """The figures that comparisons have read from stored results. They need the right to read the job's files."""

    list_display = ["version_id", "revision"]
    search_fields = ["version__allocation__id"]
    exclude = ["figures", "notes", "curves"]


@admin.register(AllocationAttempt)
class AllocationAttemptAdmin(ReadOnlyAdmin):
    """Attempts of all allocations, each with why it started and how it ended."""

    list_display = ["allocation", "number", "why", "started_at", "ended_at", "cause", "exit_code"]
    list_filter = ["cause"]
    search_fields = ["allocation__id", "execution_id"]
