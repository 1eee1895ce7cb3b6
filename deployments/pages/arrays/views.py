"""The page of an array, and its buttons."""

from __future__ import annotations

from typing import Final

from django.contrib import messages
from django.contrib.auth.decorators import login_required
from django.http import Http404, HttpRequest, HttpResponse, HttpResponseBase
from django.shortcuts import get_object_or_404, redirect, render
from django.urls import path, register_converter
from django.urls.converters import StringConverter
from django.utils import timezone
from django.views.decorators.http import require_POST, require_safe

from capabilities.caller import get_caller_identity
from capabilities.rules.refusal import Refusal
from deployments.access.exec.services import EXEC
from deployments.lifecycle.allocation.logs import LOGS
from deployments.lifecycle.array.selectors import arrays_visible_to, lacks_on
from deployments.lifecycle.array.services import array_watched
from deployments.models import Array
from deployments.pages.arrays.lines import array_lines
from deployments.pages.arrays.results import archive_answer
from deployments.pages.arrays.tasks import task_page
from deployments.spec.ensemble.document import ensemble_of
from node.actors.invocation import can_invoke
from node.capability.rules.money import ABOVE_LIMIT
from node.pages.requests import flash_refusals, invoke_as_user, require_page_capabilities
from node.pages.rules.formats import format_count

INFO: Final = "/dms/node/deployment/info/array"
CANCEL: Final = "/dms/node/deployment/array/cancel"
RETRY: Final = "/dms/node/deployment/array/retry"
DELETE: Final = "/dms/node/deployment/array/delete"
PATHS: Final = {"cancel": CANCEL, "retry": RETRY, "delete": DELETE, "logs": LOGS, "results": EXEC}


class KeyConverter(StringConverter):
    """Matches only an id, so that a person who is called `arrays` keeps the addresses of their deployments."""

    regex = "[0-9a-f]{32}"


register_converter(KeyConverter, "array")


@require_safe
@login_required
def array_page(request: HttpRequest, array: str) -> HttpResponse:
    """Show the progress of an array, and a page of its tasks."""
    require_page_capabilities(request, INFO)
    identity = get_caller_identity(request)
    lines = array_lines(arrays_visible_to(identity).filter(pk=array).defer(None).select_related("team"))
    if not lines:
        raise Http404("no such array")
    line, it = lines[0], lines[0].array
    if request.headers.get("X-Live") != "hidden":  # a tab in the background fetches its changes, too
        array_watched(it, identity, timezone.now())
    context = {
        "it": it,
        "line": line,
        "tasks": task_page(line, request.GET.dict()),
        "may": {
            key: can_invoke(identity, one) and not lacks_on(identity, it, one) for key, one in PATHS.items()
        },
        "has_results": any(spec.results for spec in ensemble_of(it.ensemble).allocations.values()),
        "again": it.failed + it.cancelled if it.ended or not it.stopping else 0,
    }
    return render(request, "deployments/array/page.html", context)


def _array(request: HttpRequest, key: str) -> Array:
    return get_object_or_404(arrays_visible_to(get_caller_identity(request)), pk=key)


@require_safe
@login_required
def array_results(request: HttpRequest, array: str) -> HttpResponseBase:
    """Download the logs and results of the tasks."""
    require_page_capabilities(request, LOGS, EXEC)
    with flash_refusals(request):
        return archive_answer(_array(request, array), get_caller_identity(request))
    return redirect("array", array)


@require_POST
@login_required
def array_cancel(request: HttpRequest, array: str) -> HttpResponse:
    """Cancel the tasks that wait, and stop those that run."""
    it = _array(request, array)
    with flash_refusals(request):
        invoke_as_user(request, CANCEL, {"ID": it.pk})
        messages.info(request, f"{it.name} is stopping.")
    return redirect("array", array)


@require_POST
@login_required
def array_retry(request: HttpRequest, array: str) -> HttpResponse:
    """Run the failed and cancelled tasks again, or ask first because of their price."""
    it = _array(request, array)
    try:
        again = invoke_as_user(request, RETRY, {"ID": it.pk, "Agreed": bool(request.POST.get("agreed"))})[
            "Again"
        ]
    except Refusal as refusal:
        if refusal.code == ABOVE_LIMIT and it.owner_id == get_caller_identity(request).pk:
            return render(request, "deployments/array/price.html", {"it": it, "question": refusal.detail})
        messages.error(request, refusal.detail_with_hint)
    else:
        messages.info(request, f"{it.name} runs {format_count(again, 'task')} again.")
    return redirect("array", array)


@require_POST
@login_required
def array_delete(request: HttpRequest, array: str) -> HttpResponse:
    """Delete an ended array."""
    it = _array(request, array)
    with flash_refusals(request):
        invoke_as_user(request, DELETE, {"ID": it.pk})
        messages.info(request, f"{it.name} is deleted.")
        return redirect("deployments")
    return redirect("array", array)


ROUTES: Final = (
    path("arrays/<array:array>/", array_page, name="array"),
    path("arrays/<array:array>/results/", array_results, name="array-results"),
    path("arrays/<array:array>/cancel/", array_cancel, name="array-cancel"),
    path("arrays/<array:array>/retry/", array_retry, name="array-retry"),
    path("arrays/<array:array>/delete/", array_delete, name="array-delete"),
)
