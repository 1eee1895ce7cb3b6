"""The form that creates, renews and removes the hook of a deployment."""

from django.contrib import messages
from django.contrib.auth.decorators import login_required
from django.http import HttpRequest, HttpResponse
from django.shortcuts import redirect
from django.views.decorators.cache import never_cache
from django.views.decorators.http import require_http_methods

from deployments.hooks.selectors import HOOK
from deployments.pages.tabs.views import load_deployment_header, show_settings
from node.pages.requests import flash_refusals, invoke_as_user


@never_cache
@require_http_methods(["GET", "HEAD", "POST"])
@login_required
def hook_set(request: HttpRequest, pk: str) -> HttpResponse:
    """Show a new address in the answer itself, so that no session stores it. That page stays live by a GET."""
    head, act = load_deployment_header(request, pk, "settings"), request.POST.get("act")
    if request.method != "POST":
        return show_settings(head)
    with flash_refusals(request):
        if act == "remove":
            invoke_as_user(request, f"{HOOK}/remove", {"ID": pk})
            messages.info(request, "The hook is removed.")
        else:
            payload = {"ID": pk, "Pull": "pull" in request.POST, "Workflow": request.POST.get("workflow")}
            response = invoke_as_user(request, f"{HOOK}/{'renew' if act == 'renew' else 'new'}", payload)
            return show_settings(head, request.build_absolute_uri(response["Site"] + response["Path"]))
    return redirect("deployment-settings", pk=pk)
