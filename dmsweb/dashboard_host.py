"""Gives the dashboard a host name of its own on the site's machine.

A browser sends cookies to all ports of a host, and at 127.0.0.1 and localhost those include the ports of workloads. So
browsers get no cookie there, and are led to DMS_DASHBOARD_HOST. That name reaches the same ports, which is why it is
random and stays on this machine: a workload's page cannot send the browser to a name that it does not know.

Programs stay where they are. They visit no workload by accident, and many cannot resolve names below localhost.
"""

import os
from collections.abc import Callable

from django.conf import settings
from django.contrib.sessions.models import Session
from django.http import HttpRequest, HttpResponse, HttpResponseRedirect
from django.utils.cache import add_never_cache_headers

from capabilities.caller import get_caller_address
from capabilities.rules.hosts import is_loopback_host, replace_dashboard_host
from dmsweb.addresses.rules.hosts import split_host_header
from node.machines.rules.ports import LOOPBACK


class DashboardHostMiddleware:
    """Leads browsers from the shared loopback hosts to the dashboard's own."""

    def __init__(self, get_response: Callable[[HttpRequest], HttpResponse]) -> None:
        self.get_response = get_response

    def __call__(self, request: HttpRequest) -> HttpResponse:
        host, port = split_host_header(request.headers.get("Host", ""))
        # Only browsers send this header.
        destination = request.headers.get("Sec-Fetch-Dest")
        if host == settings.DMS_DASHBOARD_HOST:
            _hide_host_from_links(request)
        if not (destination and host in LOOPBACK and _is_from_this_machine(request)):
            return self.get_response(request)
        if destination == "document":
            return _redirect_to_dashboard(request, port)
        response = self.get_response(request)
        response.cookies.clear()
        return response


def _is_from_this_machine(request: HttpRequest) -> bool:
    """Say whether the client may learn the name. Anybody who reaches the site can claim the host 127.0.0.1."""
    if "X-Forwarded-For" in request.headers:
        return False
    # A site in a container sees its machine's browsers under an address of the engine.
    return is_loopback_host(get_caller_address(request)) or bool(os.environ.get("DMS_IN_CONTAINER"))


def _redirect_to_dashboard(request: HttpRequest, port: str) -> HttpResponse:
    response = HttpResponseRedirect(
        f"{request.scheme}://{settings.DMS_DASHBOARD_HOST}{port}{request.get_full_path()}"
    )
    add_never_cache_headers(response)
    # A workload may already have received a login that the browser has at this host.
    if session_key := request.COOKIES.get(settings.SESSION_COOKIE_NAME):
        Session.objects.filter(pk=session_key).delete()
    for name in request.COOKIES.keys() & {settings.SESSION_COOKIE_NAME, settings.CSRF_COOKIE_NAME}:
        response.delete_cookie(name)
    return response


def _hide_host_from_links(request: HttpRequest) -> None:
    """Put 127.0.0.1 into the links that leave the browser, such as invitations and an identity provider's way back.

    Libraries build such links, too, so the request's own method is replaced.
    """
    build = request.build_absolute_uri
    request.build_absolute_uri = lambda location=None: replace_dashboard_host(build(location))  # type: ignore[method-assign]
