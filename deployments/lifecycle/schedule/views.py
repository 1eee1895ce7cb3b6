"""The list of schedules, and the page of one."""

from __future__ import annotations

from django.contrib import messages
from django.contrib.auth.decorators import login_required
from django.core.exceptions import PermissionDenied
from django.core.paginator import Paginator
from django.http import HttpRequest, HttpResponse
from django.shortcuts import get_object_or_404, redirect, render
from django.utils import timezone
from django.views.decorators.http import require_POST, require_safe

from capabilities.caller import get_caller_identity
from capabilities.rules.refusal import Refusal
from deployments.lifecycle.schedule.behaviors import INFO, LIST, SCHEDULE
from deployments.lifecycle.schedule.entries import ALL_RUNS, entries_of
from deployments.lifecycle.schedule.rules import CHOICES, in_zone
from deployments.lifecycle.schedule.selectors import lacks, schedules_listed_for, schedules_visible_to
from deployments.rules.states import RunState
from node.actors.invocation import can_invoke
from node.pages.requests import flash_refusals, invoke_as_user, require_page_capabilities
from node.pages.storage_lists import PAGE_ROWS

DONE = {
    "run": "runs now",
    "pause": "is paused",
    "resume": "goes on",
    "change": "has its new times",
    "delete": "is deleted",
}
TIMES = ("when", "time_zone", "if_running", "if_missed")


@require_safe
@login_required
def schedule_list(request: HttpRequest) -> HttpResponse:
    """Show the schedules that the person may see."""
    require_page_capabilities(request, LIST)
    identity = get_caller_identity(request)
    page = Paginator(schedules_listed_for(identity), PAGE_ROWS).get_page(request.GET.get("page"))
    context = {
        "page": page,
        "schedules": entries_of(list(page.object_list), timezone.now()),
        "may_set": can_invoke(identity, f"{SCHEDULE}/set"),
    }
    return render(request, "deployments/schedule/list.html", context)


@require_safe
@login_required
def schedule_page(request: HttpRequest, pk: str) -> HttpResponse:
    """Show a schedule with its next times and its runs."""
    return _page(request, pk)


def _page(request: HttpRequest, pk: str, fault: Refusal | None = None) -> HttpResponse:
    require_page_capabilities(request, INFO)
    identity = get_caller_identity(request)
    row = get_object_or_404(schedules_visible_to(identity), pk=pk)
    if why := lacks(identity, row, INFO):
        raise PermissionDenied(why)
    [shown] = entries_of([row], timezone.now(), runs=ALL_RUNS)
    acts = ("pause", "resume") if row.service_id else DONE
    paths = {act: f"{SCHEDULE}/{act}" for act in acts}
    context = {
        "it": shown,
        "row": row,
        "next_times": in_zone(shown.next_times, shown.time_zone),
        "runs": zip(shown.runs, in_zone((run.due_at for run in shown.runs), shown.time_zone), strict=True),
        "can": {
            act: can_invoke(identity, path) and not lacks(identity, row, path) for act, path in paths.items()
        },
        "editable": row.owner_id == identity.pk and not (row.service_id or row.one_off),
        "choices": CHOICES,
        "options": request.POST if fault else shown,
        "fault": fault,
    }
    return render(request, "deployments/schedule/page.html", context, status=fault.status if fault else 200)


@require_POST
@login_required
def schedule_act(request: HttpRequest, pk: str) -> HttpResponse:
    """Run, pause, resume, change or delete a schedule."""
    row = get_object_or_404(schedules_visible_to(get_caller_identity(request)), pk=pk)
    act = request.POST.get("act", "")
    with flash_refusals(request):
        if act not in DONE:
            raise Refusal("invalid_request", "the form names no action", hint="load the page again")
        times = {name: request.POST.get(name, "").strip() or None for name in TIMES if act == "change"}
        try:
            answer = invoke_as_user(request, f"{SCHEDULE}/{act}", {"ID": row.pk, **times})
        except Refusal as refusal:
            if refusal.code in ("invalid_schedule", "invalid_time_zone"):
                return _page(request, pk, refusal)
            raise
        if answer.get("State") == RunState.REFUSED:
            messages.error(request, f"{row} did not start: {answer['Reason']}")
        elif answer.get("State") == RunState.WAITING:
            messages.info(request, f"A run of {row} waits for its turn.")
        else:
            messages.info(request, f"{row} {DONE[act]}.")
        if act == "delete":
            return redirect("schedules")
    return redirect("schedule", pk=pk)
