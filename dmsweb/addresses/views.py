"""The pages of the site that let people into services."""

from urllib.parse import urlencode

from django.contrib.auth.decorators import login_required
from django.core.exceptions import PermissionDenied
from django.db.models import Q
from django.http import Http404, HttpRequest, HttpResponse
from django.shortcuts import get_object_or_404, redirect, render
from django.utils import timezone
from django.views.decorators.cache import never_cache
from django.views.decorators.http import require_safe

from capabilities.caller import get_caller_identity
from capabilities.rules.hosts import is_loopback_host
from capabilities.rules.refusal import Refusal
from capabilities.services import can_see_all_deployments
from deployments.addresses.routes import resolve_route_target, resolve_service_name
from deployments.addresses.rules import PUBLISH, VISITORS_COST
from deployments.addresses.selectors import resolve_address_access
from deployments.addresses.services import OPEN
from deployments.addresses.visits import ensure_web_address, find_address_allocation, issue_visit_ticket
from deployments.models import Access, Allocation, WebAddress
from deployments.selectors import deployment_get, describe_access_denial, visible_to
from dmsweb.addresses.middleware import ENTER
from dmsweb.addresses.rules.hosts import (
    LOCAL,
    find_service_host,
    find_service_name_in_host,
    split_host_header,
)
from node.actors.invocation import can_invoke
from node.pages.requests import invoke_as_user
from node.site.selectors import get_apps_domain, list_own_hostnames


@require_safe
@login_required
@never_cache
def open_port(request: HttpRequest, pk: str, allocation: str, port: int) -> HttpResponse:
    """Open a port of an allocation in the browser."""
    return _redirect_with_ticket(request, _get_allocation_or_404(request, pk, allocation), port, None, "/")


@require_safe
@login_required
@never_cache
def open_name(request: HttpRequest, name: str) -> HttpResponse:
    """Let somebody in who came to the address of a service, and lead them back to the path that they wanted."""
    address = get_object_or_404(WebAddress.objects.select_related("owner"), name=name)
    allocation = find_address_allocation(address)
    if (
        allocation is None
        or not visible_to(get_caller_identity(request)).filter(pk=allocation.deployment_id).exists()
    ):
        raise Http404("there is no such service, or it belongs to somebody else")
    host = request.GET.get("host", "")
    own = host if address.domain and split_host_header(host)[0] == address.domain else ""
    return _redirect_with_ticket(
        request, allocation, address.port, address, request.GET.get("path", "/"), own
    )


@login_required
@never_cache
def publish_port(request: HttpRequest, pk: str, allocation: str, port: int) -> HttpResponse:
    """Show and change who may open a port in a browser."""
    identity = get_caller_identity(request)
    instance = _get_allocation_or_404(request, pk, allocation)
    deployment = instance.deployment
    if not can_invoke(identity, PUBLISH) or describe_access_denial(identity, deployment, PUBLISH):
        raise PermissionDenied("your role does not allow you to publish services")
    path, refused = "/", None
    if request.method == "POST":
        payload: dict[str, object] = {"EnsembleID": pk, "AllocationName": str(instance), "Port": port}
        payload["Access"] = request.POST.get("access", "")
        if (days := request.POST.get("days", "")).isdecimal():
            payload["LinkForS"] = int(days) * 86_400
        if "domain" in request.POST:
            payload["Domain"] = request.POST["domain"]
        try:
            path = invoke_as_user(request, PUBLISH, payload)["Path"]
        except Refusal as refusal:
            refused = refusal
    address = ensure_web_address(instance, port)
    _, at_port = split_host_header(request.get_host())
    host = find_service_host(request.get_host(), address.name, get_apps_domain())
    shown = f"{address.domain}{at_port}" if address.domain else host
    context = {
        "allocation": instance,
        "service": resolve_service_name(instance),
        "port": port,
        "cost": VISITORS_COST if deployment.on_demand else "",
        "choices": Access.choices,
        "address": address,
        "access": resolve_address_access(address, deployment.pk),
        "shown": f"{request.scheme}://{shown}{path}" if shown else "",
        "is_new": path != "/",
        "is_local": bool(host and split_host_header(host)[0].endswith(f".{LOCAL}")),
        "may_name": can_see_all_deployments(identity),
        "refusal": refused,
    }
    return render(request, "addresses/publish.html", context, status=refused.status if refused else 200)


@require_safe
def tls_allowed(request: HttpRequest) -> HttpResponse:
    """Tell the proxy on this machine whether a host name is of a service, so that it may get a certificate for it."""
    name = request.GET.get("domain", "")
    direct = (
        is_loopback_host(str(request.META.get("REMOTE_ADDR", "")))
        and "HTTP_X_FORWARDED_FOR" not in request.META
    )
    label = find_service_name_in_host(name, get_apps_domain(), list_own_hostnames())
    matches_name = Q(domain=split_host_header(name)[0]) | Q(name=label or "")
    if not direct or not WebAddress.objects.filter(matches_name).exists():
        return HttpResponse("no service has this name\n", status=404, content_type="text/plain")
    return HttpResponse("yes\n", content_type="text/plain")


def _get_allocation_or_404(request: HttpRequest, pk: str, name: str) -> Allocation:
    """Return an allocation, or a copy of a service, of a deployment that the person may see."""
    try:
        return resolve_route_target(deployment_get(get_caller_identity(request), pk), name)[0]
    except Refusal as refusal:
        raise Http404(refusal.detail) from refusal


def _redirect_with_ticket(
    request: HttpRequest,
    allocation: Allocation,
    port: int,
    address: WebAddress | None,
    path: str,
    host: str | None = None,
) -> HttpResponse:
    """Check the right, write it to the audit log, and send the browser to the service with a ticket."""
    if request.headers.get("Sec-Fetch-Dest", "document") != "document":
        raise PermissionDenied("only a person may open a service, and no script or frame of a page")
    invoke_as_user(
        request,
        OPEN,
        {
            "EnsembleID": allocation.deployment_id,
            "AllocationName": resolve_service_name(allocation),
            "Port": port,
        },
    )
    address = address or ensure_web_address(allocation, port)
    host = host or find_service_host(request.get_host(), address.name, get_apps_domain())
    if host is None and address.domain:
        host = f"{address.domain}{split_host_header(request.get_host())[1]}"
    if host is None:
        context = {"allocation": allocation, "port": port}
        return render(request, "addresses/no_address.html", context)
    ticket = issue_visit_ticket(
        address=address,
        identity=get_caller_identity(request),
        user=int(request.user.pk or 0),
        login=str(request.session.session_key),
        now=timezone.now(),
    )
    query = urlencode({"ticket": ticket, "path": path})
    return redirect(f"{'https' if request.is_secure() else 'http'}://{host}{ENTER}?{query}")
