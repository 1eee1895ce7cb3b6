"""The page of a person's API tokens."""

from django.contrib import messages
from django.contrib.auth.decorators import login_required
from django.http import HttpRequest, HttpResponse
from django.shortcuts import redirect, render
from django.views.decorators.cache import never_cache
from django.views.decorators.http import require_http_methods, require_POST

from capabilities.caller import get_caller_identity
from capabilities.models import Identity
from capabilities.people.rules import normalize_capabilities
from capabilities.rules.refusal import Refusal
from capabilities.selectors import list_held_tokens
from capabilities.services import is_root
from deployments.models import EXPECTED_TO_RUN
from deployments.selectors import visible_to
from dmsweb.accounts.token.services import list_valid_api_tokens
from node.pages.requests import flash_refusals, invoke_as_user

NEW = "/dms/token/new"
DEPLOYMENTS_SHOWN = 50


@never_cache
@login_required
@require_http_methods(["GET", "POST"])
def tokens(request: HttpRequest) -> HttpResponse:
    """List the person's API tokens; a POST creates one and shows its text, or a link for a computer."""
    new_token, refusal, form = None, None, request.POST
    computer_link = None
    if "computer" in form:
        with flash_refusals(request):
            computer_link = invoke_as_user(request, "/dms/computer/invite", {})
    elif request.method == "POST":
        payload: dict[str, object] = {
            "Name": form.get("name", "").strip() or "token",
            "Capabilities": form.get("capabilities", "").split(),
            "Deployment": form.get("deployment", ""),
        }
        try:
            new_token = invoke_as_user(
                request, NEW, payload | ({"Days": form["days"]} if form.get("days") else {})
            )
        except Refusal as error:
            refusal = error
    identity = get_caller_identity(request)
    deployments = visible_to(identity).filter(EXPECTED_TO_RUN)
    context = {
        "tokens": list_valid_api_tokens(request.user),  # type: ignore[arg-type]
        "made": new_token["Token"] if new_token else "",
        "made_name": new_token["Name"] if new_token else "",
        "computer_link": computer_link,
        "refusal": refusal,
        "form": form if refusal else {},
        "held": list_held_capabilities(identity),
        "deployments": deployments.order_by("-created_at").only("pk", "name")[:DEPLOYMENTS_SHOWN],
        "days": (1, 7, 30, 90, 365),
    }
    return render(request, "pages/tokens.html", context, status=refusal.status if refusal else 200)


@login_required
@require_POST
def token_end(request: HttpRequest, key: str) -> HttpResponse:
    """Revoke one of the person's tokens."""
    with flash_refusals(request):
        response = invoke_as_user(request, "/dms/token/revoke", {"Key": key})
        others = (
            f" With it have ended: {', '.join(response['AlsoRevoked'])}." if response["AlsoRevoked"] else ""
        )
        messages.success(request, f"The API token has been revoked.{others}")
    return redirect("tokens")


def list_held_capabilities(identity: Identity) -> list[str]:
    """Return the capabilities that a person can put into a token."""
    if is_root(identity):
        return ["/"]
    return list(
        normalize_capabilities(
            path for token in list_held_tokens(identity.did) for path in token.capabilities
        )
    )
