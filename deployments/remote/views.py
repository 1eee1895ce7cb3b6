"""Pages of a provider: the jobs on this site's nodes, and the bid requests that it received."""

from django.contrib import messages
from django.contrib.auth.decorators import login_required
from django.core.exceptions import PermissionDenied
from django.http import HttpRequest, HttpResponse
from django.shortcuts import get_object_or_404, redirect, render
from django.utils import timezone
from django.views.decorators.http import require_POST, require_safe

from capabilities.caller import get_caller_identity
from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity
from capabilities.services import can_see_all_deployments
from deployments.bids.selectors import page_received_bid_requests
from deployments.remote.selectors import list_running_jobs
from deployments.remote.services.bids import RECEIVED_REQUESTS_GROUP
from deployments.selectors import visible_to
from node.actors import invocation
from node.pages.requests import flash_refusals, invoke_as_user, require_page_capabilities
from node.selectors import SEES_PEERS, get_site_node

LIST = "/dms/node/deployment/list"
SHUTDOWN = "/dms/node/deployment/shutdown"
REQUESTS = "/dms/node/bids/requests"


@require_safe
@login_required
def job_list(request: HttpRequest) -> HttpResponse:
    """Show what runs on this site's nodes, for whom, since when and under which token."""
    require_page_capabilities(request, LIST)
    identity = get_caller_identity(request)
    context = {
        "jobs": list_running_jobs(identity),
        "node": get_site_node(),
        "may_stop": invocation.can_invoke(identity, SHUTDOWN),
        "sees_requests": _sees_requests(identity),
    }
    return render(request, "deployments/jobs.html", context)


def _sees_requests(identity: Identity) -> bool:
    return invocation.can_invoke(identity, REQUESTS) and can_see_all_deployments(identity)


@require_safe
@login_required
def request_list(request: HttpRequest) -> HttpResponse:
    """Show the bid requests of other sites, with the answers of this site's nodes."""
    identity = get_caller_identity(request)
    if not _sees_requests(identity):
        raise PermissionDenied
    rows, page = page_received_bid_requests(identity, request.GET.get("page", "1"), timezone.now())
    context = {
        "rows": rows,
        "page": page,
        "group": RECEIVED_REQUESTS_GROUP,
        "kept_s": NUMBERS.bid_requests_kept_s,
        "sees_peers": invocation.can_invoke(identity, SEES_PEERS),
    }
    return render(request, "deployments/requests.html", context)


@login_required
@require_POST
def job_stop(request: HttpRequest, pk: str) -> HttpResponse:
    """Shut down the deployment of a job."""
    deployment = get_object_or_404(visible_to(get_caller_identity(request)), pk=pk)
    with flash_refusals(request):
        invoke_as_user(request, SHUTDOWN, {"ID": deployment.pk})
        messages.info(request, f"{deployment.name} is being shut down.")
    return redirect("jobs")
