"""Pages of the site inside the admin panel. They invoke the same behaviors, and lead back to the panel.

class QuotaAdmin(ReadOnlyAdmin):
    def add_view(self, request, form_url="", extra_context=None):
        return render_in_admin(quota_page, request)
"""

from collections.abc import Callable
from typing import Any
from urllib.parse import urlsplit

from django.http import HttpRequest, HttpResponse
from django.shortcuts import redirect
from django.urls import resolve, reverse

# The pages to which views redirect, each with its place in the panel.
ADMIN_ROUTES = {
    "node": "admin:index",
    "nodes": "admin:index",
    "deployment": "admin:deployments_deployment_change",
    "deployments": "admin:deployments_deployment_changelist",
    "quota": "admin:deployments_quota_add",
    "queue": "admin:deployments_queuegroup_add",
    "capabilities": "admin:capabilities_token_changelist",
}


def is_admin_request(request: HttpRequest) -> bool:
    """Return whether the person works in the admin panel."""
    return request.path.startswith(reverse("admin:index"))


def reverse_page_url(request: HttpRequest, name: str, *args: Any) -> str:
    """Return the address of a page, or that of its place in the panel if the person works there."""
    if not is_admin_request(request) or name not in ADMIN_ROUTES:
        return reverse(name, args=args)
    return reverse(ADMIN_ROUTES[name], args=args if ADMIN_ROUTES[name].endswith("_change") else ())


def render_in_admin(
    view: Callable[..., HttpResponse], request: HttpRequest, **view_kwargs: Any
) -> HttpResponse:
    """Answer with a page of the site. What redirects to another page leads to its place in the panel."""
    response = view(request, **view_kwargs)
    target = response.headers.get("Location")
    if not target:
        return response
    page = resolve(urlsplit(target).path)
    return redirect(reverse_page_url(request, page.url_name or "", *page.kwargs.values()))
