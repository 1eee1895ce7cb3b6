"""The page that says how to install the client and log in, and the download of the client's wheel."""

import shlex
import threading
from functools import cache

from django.contrib.auth.decorators import login_required
from django.http import Http404, HttpRequest, HttpResponse
from django.shortcuts import render
from django.urls import reverse
from django.views.decorators.http import require_safe

from dmsweb.accounts.device.services import build_login_link
from dmsweb.client_package.wheel import Wheel, build_client_wheel
from node.peers.services.peers import read_own_tls_fingerprint

_BUILD_LOCK = threading.Lock()
_build_wheel_once = cache(build_client_wheel)


def get_client_wheel() -> Wheel:
    """Return the wheel, which a process builds at the first request for it."""
    with _BUILD_LOCK:
        return _build_wheel_once()


@login_required
@require_safe
def show_client_setup(request: HttpRequest) -> HttpResponse:
    """Show the commands that install the client of this site's version, and log it in."""
    wheel = get_client_wheel()
    download_url = request.build_absolute_uri(reverse("client-wheel", args=[wheel.filename]))
    # pip cannot pin a certificate. The hash in the address protects the download instead.
    trust = ["--trusted-host", request.get_host()] if read_own_tls_fingerprint() else []
    context = {
        "install_command": shlex.join(["pip", "install", *trust, f"{download_url}#sha256={wheel.sha256}"]),
        "login_command": shlex.join(["dms", "login", build_login_link(request)]),
        "download_url": download_url,
    }
    return render(request, "pages/client.html", context)


@require_safe
def download_client_wheel(request: HttpRequest, filename: str) -> HttpResponse:
    """Send the wheel. pip has no login, and the wheel has only the product's source."""
    wheel = get_client_wheel()
    if filename != wheel.filename:
        raise Http404("The site has another version of the client now.")
    return HttpResponse(wheel.content, content_type="application/zip")
