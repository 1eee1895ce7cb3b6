"""The page of an array, and its buttons."""

import shlex
from typing import Final

from django.contrib import messages
from django.contrib.auth.decorators import login_required
from django.core.exceptions import PermissionDenied
from django.http import Http404, HttpRequest, HttpResponse, HttpResponseBase
from django.shortcuts import get_object_or_404, redirect, render
from django.urls import path, register_converter
from django.urls.converters import StringConverter
from django.utils import timezone
from django.views.decorators.http import require_POST, require_safe

from capabilities.caller import get_caller_identity
from capabilities.rules.refusal import Refusal
from deployments.arrays.pages.lines import list_array_lines
from deployments.arrays.pages.rerun import build_rerun_request
from deployments.arrays.pages.results import build_array_archive_response
from deployments.arrays.pages.tasks import load_task_page
from deployments.arrays.selectors import arrays_visible_to, describe_array_access_denial
from deployments.arrays.services import mark_array_watched
from deployments.chains.views import load_pipeline
from deployments.chains.visibility import reveal_predecessors
from deployments.costs.views.prices import invoke_with_answers
from deployments.ensemble.document import deserialize_ensemble
from deployments.exec.services import EXEC
from deployments.logs.responses import LOGS
from deployments.models import Array, Deployment
from deployments.pages.form.array_fields import ARRAY_NEW
from deployments.results.retention import describe_unfetched_results
from deployments.rules.consent import CONSENT_NEEDED
from deployments.sharing.values import may_read_array_values
from node.actors.invocation import can_invoke
from node.pages.requests import flash_refusals, invoke_as_user, require_page_capabilities
from node.pages.rules.formats import format_count
from node.profile.rules.money import ABOVE_LIMIT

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
    lines = list_array_lines(arrays_visible_to(identity).filter(pk=array).defer(None).select_related("team"))
    if not lines:
        raise Http404("no such array")
    line, array_row = lines[0], lines[0].array
    if request.headers.get("X-Live") != "hidden":  # a tab in the background fetches its changes, too
        mark_array_watched(array_row, identity, timezone.now())
    reveal_predecessors(identity, [array_row])
    specs = deserialize_ensemble(array_row.ensemble).allocations.values()
    shows_values = may_read_array_values(identity, array_row)
    context = {
        "it": array_row,
        "line": line,
        "shows_values": shows_values,
        "tasks": load_task_page(line, request.GET.dict(), searches_lines=shows_values),
        "may": {
            key: can_invoke(identity, behavior_path)
            and not describe_array_access_denial(identity, array_row, behavior_path)
            for key, behavior_path in PATHS.items()
        },
        "has_results": any(spec.results for spec in specs),
        "unfetched_results": array_row.ended
        and describe_unfetched_results(Deployment.objects.filter(series=array_row.series)),
        "workloads": [(spec, shlex.join((*spec.workload.entrypoint, *spec.workload.cmd))) for spec in specs],
        "pipeline": load_pipeline(identity, array_row.pk),
        "may_rerun": array_row.owner_id == identity.pk and can_invoke(identity, ARRAY_NEW),
        "again": array_row.failed + array_row.cancelled if array_row.ended or not array_row.stopping else 0,
    }
    return render(request, "arrays/page.html", context)


def _get_array_or_404(request: HttpRequest, key: str) -> Array:
    return get_object_or_404(arrays_visible_to(get_caller_identity(request)), pk=key)


@require_safe
@login_required
def array_results(request: HttpRequest, array: str) -> HttpResponseBase:
    """Download the logs and results of the tasks."""
    require_page_capabilities(request, LOGS, EXEC)
    with flash_refusals(request):
        return build_array_archive_response(_get_array_or_404(request, array), get_caller_identity(request))
    return redirect("array", array)


@require_POST
@login_required
def array_cancel(request: HttpRequest, array: str) -> HttpResponse:
    """Cancel the tasks that wait, and stop those that run."""
    array_row = _get_array_or_404(request, array)
    with flash_refusals(request):
        invoke_as_user(request, CANCEL, {"ID": array_row.pk})
        messages.info(request, f"{array_row.name} is stopping.")
    return redirect("array", array)


@require_POST
@login_required
def array_retry(request: HttpRequest, array: str) -> HttpResponse:
    """Run the failed and cancelled tasks again, or ask first because of their price."""
    array_row = _get_array_or_404(request, array)
    try:
        retried_count = invoke_with_answers(request, RETRY, {"ID": array_row.pk})["Again"]
    except Refusal as refusal:
        if refusal.code == ABOVE_LIMIT and array_row.owner_id == get_caller_identity(request).pk:
            return render(request, "arrays/price.html", {"it": array_row, "question": refusal.detail})
        messages.error(request, refusal.detail_with_hint)
    else:
        messages.info(request, f"{array_row.name} runs {format_count(retried_count, 'task')} again.")
    return redirect("array", array)


@require_POST
@login_required
def array_rerun(request: HttpRequest, array: str) -> HttpResponse:
    """Submit all tasks as a new array, or ask first because of their price or their sites."""
    array_row = _get_array_or_404(request, array)
    require_page_capabilities(request, ARRAY_NEW)
    if array_row.owner_id != get_caller_identity(request).pk:
        # Somebody else's command would get the caller's secrets, volumes and allowances.
        raise PermissionDenied(f"Only {array_row.owner} can run {array_row.name} again.")
    if not array_row.ended:
        messages.warning(request, f"{array_row.name} has not ended. Wait for its end, or cancel it first.")
        return redirect("array", array)
    try:
        new_id = invoke_with_answers(request, ARRAY_NEW, build_rerun_request(array_row))["Array"]["ID"]
    except Refusal as refusal:
        if refusal.code in (ABOVE_LIMIT, CONSENT_NEEDED):
            context = {"it": array_row, "question": refusal.detail, "consent": refusal.members.get("consent")}
            return render(request, "arrays/price.html", context)
        messages.error(request, refusal.detail_with_hint)
        return redirect("array", array)
    messages.info(request, f"{array_row.name} runs again. The earlier run keeps its results.")
    return redirect("array", new_id)


@require_POST
@login_required
def array_delete(request: HttpRequest, array: str) -> HttpResponse:
    """Delete an ended array."""
    array_row = _get_array_or_404(request, array)
    with flash_refusals(request):
        invoke_as_user(request, DELETE, {"ID": array_row.pk})
        messages.info(request, f"{array_row.name} is deleted.")
        return redirect("deployments")
    return redirect("array", array)


ROUTES: Final = (
    path("arrays/<array:array>/", array_page, name="array"),
    path("arrays/<array:array>/results/", array_results, name="array-results"),
    path("arrays/<array:array>/cancel/", array_cancel, name="array-cancel"),
    path("arrays/<array:array>/retry/", array_retry, name="array-retry"),
    path("arrays/<array:array>/rerun/", array_rerun, name="array-rerun"),
    path("arrays/<array:array>/delete/", array_delete, name="array-delete"),
)
