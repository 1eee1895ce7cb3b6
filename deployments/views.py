"""Pages of deployments. They show what the person may see, and change things only by invoking behaviors."""

from django.contrib import messages
from django.contrib.auth.decorators import login_required
from django.http import HttpRequest, HttpResponse
from django.shortcuts import get_object_or_404, redirect, render
from django.views.decorators.http import require_POST, require_safe

from capabilities.caller import get_caller_identity
from capabilities.rules.refusal import Refusal
from deployments.allowances.views import grant_posted_allowances
from deployments.comparisons.selectors import describe_namesake_rows
from deployments.consent.views import accept_posted_sites, ask_again_if_repriced
from deployments.costs.views.prices import invoke_with_answers
from deployments.models import Deployment
from deployments.pages.actions.selection import build_row_actions
from deployments.pages.listing import COLUMNS, get_origin_choices, load_deployment_listing, load_row_progress
from deployments.results.checkpoints import list_jobs_starting_empty
from deployments.rules.consent import CONSENT_NEEDED
from deployments.schedules.views import list_schedule_lines
from deployments.selectors import visible_to
from node.actors import invocation
from node.actors.rules.headers import DELETES_DATA
from node.pages.requests import flash_refusals, invoke_as_user, require_page_capabilities
from node.profile.rules.money import ABOVE_LIMIT

INFO = "/dms/node/deployment/info"
LIST = "/dms/node/deployment/list"
NEW = "/dms/node/deployment/new"
SHUTDOWN = "/dms/node/deployment/shutdown"
START = "/dms/node/deployment/start"
ALLOCATION_ACTIONS = {"restart": "restarted", "stop": "stopped"}
# The answers to the question about results. With "default", only the jobs that have finished begin empty.
RESUME_CHOICES = {"yes": True, "no": False, "default": None}
DELETE = "/dms/node/deployment/delete"
LEAVE = "/dms/node/deployment/share/leave"
SHARE = "/dms/node/deployment/share"


@require_safe
@login_required
def deployment_list(request: HttpRequest) -> HttpResponse:
    """Show the deployments that the person may see, filtered and sorted by the query."""
    require_page_capabilities(request, LIST)
    identity = get_caller_identity(request)
    schedules, more_schedules = list_schedule_lines(identity, request.GET.dict())
    listing = load_deployment_listing(identity, request.GET.dict())
    row_actions = build_row_actions(identity, listing.rows)
    context = {
        "listing": listing,
        "row_actions": row_actions,
        "job_progress": load_row_progress(identity, listing.rows),
        "differences": describe_namesake_rows(identity, listing.rows),
        "selects": any(actions.selectable for actions in row_actions.values()),
        "schedules": schedules,
        "more_schedules": more_schedules,
        "origins": get_origin_choices(identity),
        "columns": COLUMNS,
        "may_deploy": invocation.can_invoke(identity, NEW),
    }
    return render(request, "deployments/list.html", context)


@require_POST
@login_required
def deployment_share(request: HttpRequest, pk: str) -> HttpResponse:
    """Share a deployment with a person or a team, or end that."""
    deployment = get_object_or_404(visible_to(get_caller_identity(request)), pk=pk)
    with flash_refusals(request):
        name, level = request.POST.get("with", "").strip(), request.POST.get("level") or None
        response = invoke_as_user(request, SHARE, {"ID": deployment.pk, "With": name, "Level": level})
        names = ", ".join(share["Name"] for share in response["Shared"]) or "nobody"
        messages.info(request, f"{deployment.name} is shared with {names}.")
    return redirect("deployment-settings" if "settings" in request.POST else "deployment", pk=pk)


@require_POST
@login_required
def deployment_leave(request: HttpRequest, pk: str) -> HttpResponse:
    """Give up a deployment that somebody shares with the person."""
    deployment = get_object_or_404(visible_to(get_caller_identity(request)), pk=pk)
    with flash_refusals(request):
        response = invoke_as_user(request, LEAVE, {"ID": deployment.pk})
        messages.info(request, f"{response['Name']} is no longer shared with you.")
    return redirect("deployments")


@require_POST
@login_required
def deployment_shutdown(request: HttpRequest, pk: str) -> HttpResponse:
    """Shut a deployment down."""
    identity = get_caller_identity(request)
    deployment = get_object_or_404(visible_to(identity), pk=pk)
    with flash_refusals(request):
        invoke_as_user(request, SHUTDOWN, {"ID": deployment.pk})
        messages.info(request, f"{deployment.name} is stopping.")
    return redirect("deployment", pk=pk)


@require_POST
@login_required
def deployment_start(request: HttpRequest, pk: str) -> HttpResponse:
    """Start an ended deployment again, or ask first because of its results or its price."""
    deployment = get_object_or_404(visible_to(get_caller_identity(request)), pk=pk)
    try:
        grant_posted_allowances(request, deployment.owner)
        if question := ask_again_if_repriced(request, deployment):
            return question
        accept_posted_sites(request)
        options: dict[str, object] = {"Queue": bool(request.POST.get("queue"))}
        if request.POST.get("resume") not in RESUME_CHOICES and (
            question := _ask_about_results(request, deployment)
        ):
            return question
        if (resume := RESUME_CHOICES.get(request.POST.get("resume", ""))) is not None:
            options["Resume"] = resume
        if name := request.POST.get("allocation"):
            options["AllocationNames"] = [name]
        if request.POST.get("force"):
            options["Force"] = True
        invoke_with_answers(request, START, {"ID": deployment.pk, **options})
    except Refusal as refusal:
        if refusal.code == DELETES_DATA:
            return render(request, "deployments/start.html", {"it": deployment, "loss": refusal.detail})
        if refusal.code == ABOVE_LIMIT:
            return render(request, "deployments/start.html", {"it": deployment, "question": refusal.detail})
        if refusal.code == CONSENT_NEEDED and deployment.owner_id == get_caller_identity(request).pk:
            return render(request, "deployments/start.html", {"it": deployment, **refusal.members})
        messages.error(request, refusal.detail_with_hint)
    else:
        messages.info(request, f"{deployment.name} starts again.")
    return redirect("deployment", pk=pk)


def _ask_about_results(request: HttpRequest, deployment: Deployment) -> HttpResponse | None:
    """Return the page that asks before jobs start without their results; None if no job would."""
    is_requested, name = "start_over" in request.POST, request.POST.get("allocation")
    jobs = list_jobs_starting_empty(deployment, [name] if name else [], False if is_requested else None)
    if not jobs:
        return None
    context = {"it": deployment, "starting_empty": jobs, "empty_choice": "no" if is_requested else "default"}
    return render(request, "deployments/start.html", context)


@require_POST
@login_required
def deployment_allocation(request: HttpRequest, pk: str) -> HttpResponse:
    """Restart or stop one allocation."""
    deployment = get_object_or_404(visible_to(get_caller_identity(request)), pk=pk)
    action, name = request.POST.get("act", ""), request.POST.get("allocation", "")
    if action == "restart" and name and (question := _ask_about_results(request, deployment)):
        return question
    with flash_refusals(request):
        if action not in ALLOCATION_ACTIONS:
            raise Refusal("invalid_request", f"there is no action {action[:20]!r}", hint="restart or stop")
        invoke_as_user(
            request, f"/dms/node/allocation/{action}", {"ID": deployment.pk, "AllocationName": name}
        )
        messages.info(request, f"{name} is being {ALLOCATION_ACTIONS[action]}.")
    return redirect("deployment", pk=pk)


@require_POST
@login_required
def deployment_delete(request: HttpRequest, pk: str) -> HttpResponse:
    """Delete an ended deployment."""
    deployment = get_object_or_404(visible_to(get_caller_identity(request)), pk=pk)
    try:
        invoke_as_user(request, DELETE, {"ID": deployment.pk})
    except Refusal as refusal:
        messages.error(request, refusal.detail_with_hint)
        return redirect("deployment", pk=pk)
    messages.info(request, f"{deployment.name} is deleted.")
    return redirect("deployments")
