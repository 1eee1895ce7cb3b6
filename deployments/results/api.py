"""The download of results, which the REST resources of deployments and allocations have in common."""

from typing import TypedDict

from django.http import HttpResponseBase
from drf_spectacular.types import OpenApiTypes
from drf_spectacular.utils import OpenApiParameter
from rest_framework.request import Request

from capabilities.caller import get_caller_identity
from capabilities.rules.refusal import Refusal
from deployments.models import Allocation, Deployment
from deployments.results.views import (
    RUNNING_RETRY_S,
    build_attempt_results_response,
    build_results_response,
    require_offline_results,
)
from deployments.rules import states
from deployments.selectors import get_allocation_by_name
from deployments.versions.selectors import load_version_ensemble

FILE_PARAMETER = OpenApiParameter(
    "file", str, description="Only this file or folder; its last name is in the archive."
)
RESULTS_PARAMETERS = [
    FILE_PARAMETER,
    OpenApiParameter(
        "offset", int, description="Without a file: leave out so many bytes, to continue a download."
    ),
]
# Client generators drop a response that has only media types which they do not know.
RESULTS_RESPONSES = {(200, "application/x-tar", "application/octet-stream"): OpenApiTypes.BINARY}


class ResultsCopyFacts(TypedDict):
    """When a job had the results of the site's copy (RFC 3339), and a sentence that says so."""

    taken_at: str
    notice: str


def describe_results_copy(allocation: Allocation) -> ResultsCopyFacts:
    """Return the age of the results that the site serves while a machine is off. Raise Refusal if it serves none."""
    results = require_offline_results(allocation)
    return {"taken_at": results.reader.version.taken_at.isoformat(), "notice": results.describe()}


def send_results(request: Request, allocation: Allocation) -> HttpResponseBase:
    """Return the part of an allocation's results that the query names."""
    offset, file = request.query_params.get("offset", "0"), request.query_params.get("file", "")
    return build_results_response(
        allocation, get_caller_identity(request), file, int(offset[:19]) if offset.isdecimal() else 0
    )


def send_attempt_results(request: Request, deployment: Deployment) -> HttpResponseBase:
    """Return the results of the attempt that the query names, also while a later attempt runs."""
    query = request.query_params
    attempt = query.get("attempt", "")
    if not (attempt.isascii() and attempt.isdecimal() and len(attempt) < 10):
        raise Refusal("invalid_request", "attempt: name the number of an attempt", hint="such as attempt=1")
    allocation = get_allocation_by_name(
        deployment, _choose_allocation_name(deployment, query.get("allocation", ""))
    )
    return build_attempt_results_response(
        allocation, get_caller_identity(request), int(attempt), query.get("file", "")
    )


def require_final_allocation(deployment: Deployment, name: str) -> Allocation:
    """Return the named allocation, or the only one with results. Raise Refusal unless it has ended for good."""
    allocation = deployment.allocations.filter(name=_choose_allocation_name(deployment, name)).first()
    if deployment.status in states.TERMINAL:
        if allocation is None:
            raise Refusal(
                "no_results", f"{deployment.name} has ended before it ran", status=409, hint=deployment.reason
            )
        return allocation
    # A job's caller should find its outcome after the download. Beside services, a task ends long before they do.
    waits_for_all = deployment.only_tasks and not name
    if allocation and deployment.launched and not waits_for_all and _has_ended_for_good(allocation):
        return allocation
    raise Refusal(
        "results_awaited",
        f"{deployment.name} has not ended yet",
        status=503,
        hint="ask again after the seconds in Retry-After",
        retry_after_s=RUNNING_RETRY_S,
    )


def _has_ended_for_good(allocation: Allocation) -> bool:
    # Unlike the status, `standing` is not terminal for a paused or evicted allocation.
    return allocation.standing in states.ALLOCATION_TERMINAL and not allocation.restart_why


def _choose_allocation_name(deployment: Deployment, requested: str) -> str:
    specs = load_version_ensemble(deployment.version_id).allocations
    names = [name for name, spec in specs.items() if spec.results]
    if not names:
        hint = "write `results: [PATH]` for a service: in its allocation, or in its `x-dms` in a compose file"
        raise Refusal("no_results", f"{deployment.name} names no results", status=409, hint=hint)
    if requested in names or (not requested and len(names) == 1):
        return requested or names[0]
    raise Refusal(
        "invalid_request", "allocation: name one that has results", hint=f"one of: {', '.join(names)}"
    )
