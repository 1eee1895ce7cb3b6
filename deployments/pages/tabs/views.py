"""The views of a deployment's tabs. Versions is in `deployments.updates.pages`."""

import re
import secrets
from contextlib import suppress
from urllib.parse import urlencode

from django.contrib.auth.decorators import login_required
from django.core.exceptions import PermissionDenied
from django.http import HttpRequest, HttpResponse
from django.shortcuts import get_object_or_404, redirect, render
from django.urls import reverse
from django.utils import timezone
from django.views.decorators.csrf import ensure_csrf_cookie
from django.views.decorators.http import require_http_methods, require_safe

from capabilities.caller import get_caller_address, get_caller_identity
from capabilities.rules.refusal import Refusal
from deployments.addresses.traffic import summarize_traffic
from deployments.allocations.views import STATS, get_allocation_or_404, load_usage_rows
from deployments.allowances.views import has_allowance_reason, list_grantable_allowances
from deployments.browse.views import render_files_page
from deployments.chains.views import load_pipeline
from deployments.code.summary import JobCode
from deployments.consent.views import build_consent_banner
from deployments.exec.rules import SSH_SUFFIX
from deployments.exec.services import EXEC
from deployments.hooks.behaviors import build_hook_info
from deployments.hooks.selectors import may_have_hook
from deployments.jobs.rules.periods import build_strip_chart
from deployments.jobs.selectors import load_job_progress, load_job_use
from deployments.models import Deployment
from deployments.notices.last_seen import record_owner_view
from deployments.pages.tabs.addresses import INFO
from deployments.pages.tabs.header import PATHS, DeploymentHeader
from deployments.pages.tabs.overview import (
    build_service_cards,
    choose_followed_logs,
    list_machine_costs,
    list_recent_activity,
)
from deployments.results.job_results import JobResults
from deployments.rules import states
from deployments.rules.pins import load_pins
from deployments.selectors import describe_access_denial, visible_to
from deployments.services.succession import find_succession_status
from deployments.sharing.checks import get_visible_source
from deployments.shells.services import is_open_to_shell
from deployments.versions.selectors import find_readable_ensemble
from node.actors import invocation
from node.machines.selectors import WINDOWS
from node.pages.requests import require_page_capabilities
from node.profile.rules.money import HourlyTotal
from node.selectors import SEES_PEERS

# The tabs whose pages fetch only their head again: each request of theirs would reach into a container or plan.
HEADER_ONLY_TABS = ("terminal", "files", "change", "settings")
HOOK_CALLS_SHOWN = 20


def load_deployment_header(
    request: HttpRequest, pk: str, tab: str, *paths: str, alone: bool = False
) -> DeploymentHeader:
    """Return the head of a tab of a deployment on which the person may invoke `paths`."""
    require_page_capabilities(request, INFO, *paths)
    identity = get_caller_identity(request)
    rows = visible_to(identity).select_related("owner", "orchestrator", "team__organisation")
    deployment: Deployment = get_object_or_404(rows, pk=pk)
    for path in paths:
        if reason := describe_access_denial(identity, deployment, path):
            raise PermissionDenied(f"This needs the capability {path} on {deployment.name}: {reason}.")
    if request.headers.get("X-Live") != "hidden":  # a tab in the background fetches its changes, too
        record_owner_view(identity, deployment)
    return DeploymentHeader(request, deployment, tab, alone=alone)


def show_tab(
    head: DeploymentHeader, template: str, *, folder: str = "deployments/tabs", **more: object
) -> HttpResponse:
    """Render the template of a tab below its head."""
    context = {"head": head, "it": head.deployment, "page": head.page} | more
    return render(head.request, f"{folder}/{template}.html", context)


@require_safe
@login_required
def overview(request: HttpRequest, pk: str) -> HttpResponse:
    """Show the state of a deployment with its reason, its services, its last lines and its latest activity."""
    head = load_deployment_header(request, pk, "overview")
    deployment, page = head.deployment, head.page
    missing_allowances = []
    if head.may.start and deployment.status == states.FAILED and has_allowance_reason(deployment.reasons):
        ensemble = find_readable_ensemble(deployment.version_id)
        missing_allowances = (
            list_grantable_allowances(request, ensemble, deployment.owner) if ensemble else []
        )
    consent = build_consent_banner(request, deployment)
    head.yields = bool(missing_allowances or consent["awaited"] or (page.update and page.update.paused))
    cards = build_service_cards(page, measured=head.may.stats)
    use = None
    if head.is_job and head.may.stats and page.allocations:
        use = load_job_use(page.allocations[0], head.identity, timezone.now())
    return show_tab(
        head,
        "overview",
        folder="jobs" if head.is_job else "deployments/tabs",
        cards=cards,
        use=use,
        code=JobCode.find(
            head.deployment.metadata, next((load_pins(row.pins) for row in page.allocations), None)
        ),
        progress=load_job_progress(head.identity, [deployment]).get(deployment.pk),
        strip_chart=build_strip_chart(head.periods),
        pipeline=load_pipeline(head.identity, deployment.pk),
        followed=choose_followed_logs(page, cards),
        activity=list_recent_activity(page),
        costs=(costs := list_machine_costs(page)),
        price=HourlyTotal.from_prices(cost.price for cost in costs),
        lacking=missing_allowances,
        succession=find_succession_status(deployment, head.identity),
        **consent,
    )


@require_safe
@login_required
def logs(request: HttpRequest, pk: str) -> HttpResponse:
    """Show the log of one copy, with the tools to search and download it."""
    return show_tab(load_deployment_header(request, pk, "logs", PATHS["logs"]), "logs")


@require_safe
@login_required
def usage(request: HttpRequest, pk: str) -> HttpResponse:
    """Show what the copies use now, charts of one of them, and the requests of the services."""
    head = load_deployment_header(request, pk, "usage", STATS)
    traffic = list(summarize_traffic(head.identity, head.deployment, timezone.now()).items())
    return show_tab(
        head, "usage", figures=load_usage_rows(head.deployment), windows=tuple(WINDOWS), traffic=traffic
    )


@require_safe
@login_required
def settings(request: HttpRequest, pk: str) -> HttpResponse:
    """Show who may use the deployment, its hook, its text, and the ways to move, copy and end it."""
    return show_settings(load_deployment_header(request, pk, "settings"))


def show_settings(head: DeploymentHeader, hook_address: str = "") -> HttpResponse:
    """Render the tab Settings, with the address of a hook that has just got one."""
    deployment = head.deployment
    hooked = head.may.change and head.may.hook and may_have_hook(deployment)
    info = build_hook_info(deployment, timezone.now(), HOOK_CALLS_SHOWN) if hooked else None
    source = get_visible_source(head.identity, deployment)
    return show_tab(head, "settings", source=source, hooked=info, hook_address=hook_address)


@require_safe
@login_required
def details(request: HttpRequest, pk: str) -> HttpResponse:
    """Show ids, allocations, the whole timeline, the graph, the bids and the manifest."""
    head = load_deployment_header(request, pk, "details")
    return show_tab(head, "details", sees_peers=invocation.can_invoke(head.identity, SEES_PEERS))


@require_safe
@login_required
def head_alone(request: HttpRequest, pk: str) -> HttpResponse:
    """Return only the head, which the pages of the tabs in `HEADER_ONLY_TABS` fetch when the deployment changes."""
    tab = request.GET.get("tab", "")
    return show_tab(
        load_deployment_header(
            request, pk, tab if tab in HEADER_ONLY_TABS else HEADER_ONLY_TABS[0], alone=True
        ),
        "head",
    )


@require_safe
@login_required
def first_terminal(request: HttpRequest, pk: str) -> HttpResponse:
    """Lead to the terminal of the first copy that runs, or say why there is none."""
    head = load_deployment_header(request, pk, "terminal", EXEC)
    if rows := head.page.reachable:
        return redirect(head.addresses.reverse_route("terminal", rows[0].name))
    is_own = head.deployment.owner_id == head.identity.pk
    jobs = [row for row in head.deployment.allocations.all() if is_own and is_open_to_shell(row)]
    return show_tab(head, "no_terminal", ended_job=jobs[0] if jobs else None)


@require_safe
@login_required
def first_files(request: HttpRequest, pk: str) -> HttpResponse:
    """Lead to the files or results of the first copy that has any, or say why there are none."""
    head = load_deployment_header(request, pk, "files", EXEC)
    if address := _find_results_folder_url(head):
        return redirect(address)
    if rows := head.page.with_files:
        return redirect(head.build_files_url(rows[0]))
    return show_tab(head, "no_files")


def _find_results_folder_url(head: DeploymentHeader) -> str:
    """Return the address of the folder with a job's results; empty if they cannot be read."""
    if head.has_results and head.page.allocations:
        allocation = head.page.allocations[0]
        results = JobResults(
            allocation, head.identity, source="web", remote_addr=get_caller_address(head.request)
        )
        with suppress(Refusal):
            if results.places:
                query = urlencode({"path": results.find_folder()})
                return f"{head.addresses.reverse_route('allocation-files', allocation.name)}?{query}"
    return ""


@require_safe
@login_required
@ensure_csrf_cookie
def terminal(request: HttpRequest, pk: str, allocation: str) -> HttpResponse:
    """Show a terminal in the allocation to people who may run commands there."""
    identity = get_caller_identity(request)
    instance = get_allocation_or_404(identity, pk, allocation)
    deployment = instance.deployment
    if not invocation.can_invoke(identity, EXEC):
        raise PermissionDenied(f"you need the capability {EXEC} to open a terminal")
    if reason := describe_access_denial(identity, deployment, EXEC):
        raise PermissionDenied(f"you need the capability {EXEC} to open a terminal here: {reason}")
    nonce = secrets.token_urlsafe(18)
    head = DeploymentHeader(request, deployment, "terminal", alone=True)
    # Another person's deployment, and one with an unusual name, go by their id.
    plain = deployment.owner_id == identity.pk and re.fullmatch("[a-z0-9][a-z0-9_-]*", deployment.name)
    host = f"{deployment.name if plain else deployment.pk[:12]}{SSH_SUFFIX}"
    if deployment.allocations.count() > 1:
        host = f"{instance.name}.{host}"
    mounted = (volume.mount_destination for volume in instance.parsed_spec.volumes)
    folder = instance.workload.working_directory or next(mounted, "/")
    response = show_tab(
        head,
        "terminal",
        allocation=instance,
        style_nonce=nonce,
        exec_path=EXEC,
        ssh_host=host,
        ssh_folder=folder,
    )
    response.style_nonce = nonce  # type: ignore[attr-defined]
    response.headers["Cache-Control"] = "no-store"
    return response


@require_http_methods(["GET", "HEAD", "POST"])
@login_required
@ensure_csrf_cookie
def allocation_files(request: HttpRequest, pk: str, allocation: str) -> HttpResponse:
    """Show the files of an allocation, and change them."""
    identity = get_caller_identity(request)
    instance = get_allocation_or_404(identity, pk, allocation)
    deployment = instance.deployment
    if not invocation.can_invoke(identity, EXEC):
        raise PermissionDenied(f"you need the capability {EXEC} to see files")
    if reason := describe_access_denial(identity, deployment, EXEC):
        raise PermissionDenied(f"you need the capability {EXEC} to see these files: {reason}")
    results = JobResults(instance, identity, source="web", remote_addr=get_caller_address(request))
    return render_files_page(
        request,
        results.browser,
        "deployments/tabs/files.html",
        head=DeploymentHeader(request, deployment, "files", alone=True),
        it=deployment,
        allocation=instance,
        post_to=reverse("allocation-files", args=[deployment.pk, instance.name]),
        content=f"/api/v1/allocations/{instance.public_id}/files/content/",
        upload_to=f"/api/v1{EXEC}",
        ticket={"EnsembleID": deployment.pk, "AllocationName": str(instance)},
        command=f"{deployment.pk[:8]}/{instance.name}",
        changes=instance.status == instance.Status.RUNNING,
    )
