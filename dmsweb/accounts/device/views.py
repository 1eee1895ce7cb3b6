"""The page on which a person lets a command line act for them."""

from django.contrib.auth.decorators import login_required
from django.http import HttpRequest, HttpResponse
from django.shortcuts import render
from django.views.decorators.cache import never_cache
from django.views.decorators.http import require_http_methods

from capabilities.rules.refusal import Refusal
from dmsweb.accounts.device.services import confirm_device_login, get_pending_device_login
from node.pages.requests import invoke_as_user, require_page_capabilities

NEW = "/dms/token/new"


@never_cache
@login_required
@require_http_methods(["GET", "POST"])
def device(request: HttpRequest) -> HttpResponse:
    """Ask for the code, then for the confirmation, and create the API token."""
    require_page_capabilities(request, NEW)
    code, refusal, waiting = request.POST.get("code", ""), None, None
    if request.method == "POST":
        try:
            waiting = get_pending_device_login(code)
            if "confirm" in request.POST:
                confirm_device_login(
                    waiting, invoke_as_user(request, NEW, {"Name": f"dms on {waiting.name}"})["Token"]
                )
        except Refusal as error:
            refusal = error
    context = {
        "code": code,
        "refusal": refusal,
        "computer": waiting.name if waiting else "",
        "done": "confirm" in request.POST and refusal is None,
    }
    return render(request, "pages/device.html", context, status=refusal.status if refusal else 200)
