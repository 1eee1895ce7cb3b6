"""The card Results, which a job's Overview fetches after it has loaded, and its downloads."""

from django.contrib.auth.decorators import login_required
from django.core.exceptions import PermissionDenied
from django.http import HttpRequest, HttpResponse, HttpResponseBase
from django.shortcuts import get_object_or_404, redirect, render
from django.views.decorators.http import require_safe

from capabilities.caller import get_caller_address, get_caller_identity
from capabilities.rules.refusal import Refusal
from deployments.exec.services import EXEC
from deployments.models import Deployment, ResultsVersion
from deployments.results.download import build_results_download
from deployments.results.job_results import JobResults
from deployments.results.summary import summarize_results
from deployments.results.versions import list_final_versions
from deployments.results.views import build_attempt_results_response
from deployments.selectors import describe_access_denial, visible_to
from node.pages.requests import flash_refusals, require_page_capabilities

EARLIER_SHOWN = 5


@require_safe
@login_required
def results_card(request: HttpRequest, pk: str) -> HttpResponse:
    """Show the newest files of a job's results, and the age of their copy."""
    deployment = _get_deployment_or_404(request, pk)
    results = _find_job_results(request, deployment)
    context: dict[str, object] = {
        "it": deployment,
        "results": summarize_results(results) if results else None,
    }
    context["earlier"] = _list_earlier_versions(deployment)
    response = render(request, "results/card.html", context)
    response.headers["Cache-Control"] = "no-store"
    return response


@require_safe
@login_required
def download_results(request: HttpRequest, pk: str) -> HttpResponseBase:
    """Download a job's results, the file at `path`, or those of an `attempt`.

    If that is not possible, the job's page says why.
    """
    deployment = _get_deployment_or_404(request, pk)
    with flash_refusals(request):
        if (results := _find_job_results(request, deployment)) is None:
            raise Refusal("no_results", f"{deployment.name} has no results yet", status=409)
        if attempt := request.GET.get("attempt"):
            number = int(attempt) if attempt.isdecimal() and len(attempt) < 10 else 0
            return build_attempt_results_response(
                deployment.allocations.all()[0], get_caller_identity(request), number, ""
            )
        return build_results_download(results, request.GET.get("path", ""))
    return redirect("deployment", deployment.pk)


def _list_earlier_versions(deployment: Deployment) -> list[ResultsVersion]:
    """Return the newest of the results that a job had before it started from the beginning."""
    allocation = deployment.allocations.defer("spec").first()
    if allocation is None or not allocation.results_since:
        return []
    versions = list_final_versions(allocation).filter(attempt__lt=allocation.results_since, size_bytes__gt=0)
    return list(versions.exclude(digest="")[:EARLIER_SHOWN])


def _get_deployment_or_404(request: HttpRequest, pk: str) -> Deployment:
    require_page_capabilities(request, EXEC)
    identity = get_caller_identity(request)
    deployment: Deployment = get_object_or_404(visible_to(identity), pk=pk)
    if reason := describe_access_denial(identity, deployment, EXEC):
        raise PermissionDenied(f"This needs the capability {EXEC} on {deployment.name}: {reason}.")
    return deployment


def _find_job_results(request: HttpRequest, deployment: Deployment) -> JobResults | None:
    if (allocation := deployment.allocations.first()) is None:
        return None
    identity = get_caller_identity(request)
    return JobResults(allocation, identity, source="web", remote_addr=get_caller_address(request))
