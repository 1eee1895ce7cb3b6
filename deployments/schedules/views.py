"""The list of schedules, the page of one, and their lines in the list of deployments."""

from collections.abc import Mapping
from typing import Final

from django.contrib import messages
from django.contrib.auth.decorators import login_required
from django.core.exceptions import PermissionDenied
from django.core.paginator import Paginator
from django.db.models import Q
from django.http import HttpRequest, HttpResponse
from django.shortcuts import get_object_or_404, redirect, render
from django.utils import timezone
from django.views.decorators.http import require_POST, require_safe

from capabilities.caller import get_caller_identity
from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from deployments.models import Deployment
from deployments.results.retention import describe_unfetched_results
from deployments.rules.states import TERMINAL, RunState
from deployments.schedules.behaviors import INFO, LIST, SCHEDULE
from deployments.schedules.messages import ScheduleEntry
from deployments.schedules.rules import CHOICES
from deployments.schedules.selectors import (
    ALL_RUNS,
    describe_schedule_denial,
    list_schedules,
    schedules_visible_to,
    serialize_schedules,
)
from node.actors.invocation import can_invoke
from node.pages.requests import flash_refusals, invoke_as_user, require_page_capabilities
from node.pages.storage_lists import PAGE_ROWS, SEARCH_MAX

SUCCESS_TEXTS = {
    "run": "runs now",
    "pause": "is paused",
    "resume": "goes on",
    "change": "has its new times",
    "delete": "is deleted",
}
TIMES = ("when", "time_zone", "if_running", "if_missed")

LINES_MAX: Final = 10


@require_safe
@login_required
def schedule_list(request: HttpRequest) -> HttpResponse:
    """Show the schedules that the person may see."""
    require_page_capabilities(request, LIST)
    identity = get_caller_identity(request)
    page = Paginator(list_schedules(identity), PAGE_ROWS).get_page(request.GET.get("page"))
    context = {
        "page": page,
        "schedules": serialize_schedules(list(page.object_list), timezone.now()),
        "may_set": can_invoke(identity, f"{SCHEDULE}/set"),
    }
    return render(request, "schedules/list.html", context)


@require_safe
@login_required
def schedule_page(request: HttpRequest, pk: str) -> HttpResponse:
    """Show a schedule with its next times and its runs."""
    return _render_page(request, pk)


def _render_page(request: HttpRequest, pk: str, error: Refusal | None = None) -> HttpResponse:
    require_page_capabilities(request, INFO)
    identity = get_caller_identity(request)
    row = get_object_or_404(schedules_visible_to(identity), pk=pk)
    if reason := describe_schedule_denial(identity, row, INFO):
        raise PermissionDenied(reason)
    [entry] = serialize_schedules([row], timezone.now(), runs=ALL_RUNS)
    actions = ("pause", "resume") if row.service_id else SUCCESS_TEXTS
    paths = {action: f"{SCHEDULE}/{action}" for action in actions}
    context = {
        "it": entry,
        "row": row,
        "can": {
            action: can_invoke(identity, path) and not describe_schedule_denial(identity, row, path)
            for action, path in paths.items()
        },
        "editable": row.owner_id == identity.pk and not (row.service_id or row.one_off),
        "unfetched_results": describe_unfetched_results(
            Deployment.objects.filter(series=row.series, status__in=TERMINAL)
        ),
        "choices": CHOICES,
        "options": request.POST if error else entry,
        "fault": error,
    }
    return render(request, "schedules/page.html", context, status=error.status if error else 200)


@require_POST
@login_required
def schedule_act(request: HttpRequest, pk: str) -> HttpResponse:
    """Run, pause, resume, change or delete a schedule."""
    row = get_object_or_404(schedules_visible_to(get_caller_identity(request)), pk=pk)
    action = request.POST.get("act", "")
    with flash_refusals(request):
        if action not in SUCCESS_TEXTS:
            raise Refusal("invalid_request", "the form names no action", hint="load the page again")
        times = {name: request.POST.get(name, "").strip() or None for name in TIMES if action == "change"}
        try:
            response = invoke_as_user(request, f"{SCHEDULE}/{action}", {"ID": row.pk, **times})
        except Refusal as refusal:
            if refusal.code in ("invalid_schedule", "invalid_time_zone"):
                return _render_page(request, pk, refusal)
            raise
        if response.get("State") == RunState.REFUSED:
            messages.error(request, f"{row} did not start: {response['Reason']}")
        elif response.get("State") == RunState.WAITING:
            messages.info(request, f"A run of {row} waits for its turn.")
        else:
            messages.info(request, f"{row} {SUCCESS_TEXTS[action]}.")
        if action == "delete":
            return redirect("schedules")
    return redirect("schedule", pk=pk)


def list_schedule_lines(identity: Identity, query: Mapping[str, str]) -> tuple[list[ScheduleEntry], bool]:
    """Return the newest schedules for the first page of the list, and whether there are more."""
    if query.get("status") or query.get("site") == "jobs" or query.get("page", "1") != "1":
        return [], False
    search, owner = (query.get(key, "").strip()[:SEARCH_MAX] for key in ("q", "owner"))
    rows = list_schedules(identity).filter(service=None, name__icontains=search)
    if owner:
        rows = rows.filter(Q(owner__name__icontains=owner) | Q(owner__did=owner))
    schedules = list(rows.order_by("-created_at")[: LINES_MAX + 1])
    return serialize_schedules(schedules[:LINES_MAX], timezone.now()), len(schedules) > LINES_MAX
