"""The address of a hook, whose secret is the only login, and the form that creates, renews and removes it."""

from django.contrib import messages
from django.contrib.auth.decorators import login_required
from django.http import HttpRequest, HttpResponse, JsonResponse
from django.shortcuts import redirect
from django.utils import timezone
from django.views.decorators.cache import never_cache
from django.views.decorators.csrf import csrf_exempt
from django.views.decorators.http import require_http_methods

from capabilities.caller import get_caller_address
from capabilities.rules.refusal import Refusal
from deployments.hooks.rules import parse_hook_event
from deployments.hooks.selectors import HOOK
from deployments.hooks.services import accept_hook_call, get_hook_by_secret
from deployments.pages.tabs.views import load_deployment_header, show_settings
from node.guests.rules import TUNNEL_HOST
from node.pages.requests import flash_refusals, invoke_as_user


@csrf_exempt
@never_cache
def receive_hook_call(request: HttpRequest, secret: str) -> HttpResponse:
    """Answer 202 for a call that will be applied, and 200 for one that changes nothing."""
    if request.method != "POST":  # chat programs fetch the links that people paste
        refusal = Refusal("method_not_allowed", "a hook takes only POST", status=405, hint="curl -X POST")
        return _build_problem_response(refusal, {"Allow": "POST"})
    try:
        hook = get_hook_by_secret(secret)
        # Unlike `body`, `read` has no limit of Django's. `BodyLimit` has applied that of a hook.
        event = parse_hook_event(
            {name.lower(): value for name, value in request.headers.items()}, request.read()
        )
        call = accept_hook_call(hook, event, remote_addr=get_caller_address(request), now=timezone.now())
    except Refusal as refusal:
        return _build_problem_response(refusal, {})
    body = {"call": call.pk, "state": call.state, "reason": call.reason}
    return JsonResponse(body, status=202 if call.due_at else 200)


def _build_problem_response(refusal: Refusal, headers: dict[str, str]) -> JsonResponse:
    kind = "application/problem+json"
    return JsonResponse(refusal.to_problem(), status=refusal.status, content_type=kind, headers=headers)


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
            address = request.build_absolute_uri(response["Site"] + response["Path"])
            # Nobody can call a hook at the host of a computer's connection, so only the path is shown.
            return show_settings(head, address.removeprefix(f"http://{TUNNEL_HOST}"))
    return redirect("deployment-settings", pk=pk)
