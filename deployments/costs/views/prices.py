"""The form with which people set their price limit, and their answers to questions about a price."""

from collections.abc import Mapping
from typing import Any

from django.contrib import messages
from django.contrib.auth.decorators import login_required
from django.http import HttpRequest, HttpResponse
from django.shortcuts import redirect
from django.views.decorators.http import require_POST

from capabilities.rules.refusal import Refusal
from deployments.consent.views import PRICE_CHANGED, accept_posted_sites, has_site_price_changed
from deployments.rules.consent import CONSENT_NEEDED
from node.pages.requests import flash_refusals, invoke_as_user
from node.profile.rules.money import ABOVE_LIMIT, Money

LIMIT = "/dms/node/deployment/price/limit"


@require_POST
@login_required
def price_limit(request: HttpRequest) -> HttpResponse:
    """Set the person's limit; an empty amount removes it."""
    amount, _, currency = request.POST.get("limit", "").strip().partition(" ")
    with flash_refusals(request):
        wanted = {"amount": amount, "currency": currency.strip().upper()} if amount else {}
        limit = invoke_as_user(request, LIMIT, {"Limit": wanted})["Limit"]
        message = (
            f"You are asked above {Money.parse(limit).words} an hour." if limit else "You are never asked."
        )
        messages.success(request, message)
    return redirect("quota")


def invoke_with_answers(request: HttpRequest, path: str, payload: Mapping[str, object]) -> dict[str, Any]:
    """Invoke a behavior, and answer its questions about a site or a price as the person has on the page.

    An answer counts only if the behavior still asks the same question. Otherwise its Refusal is raised.
    """
    answered: set[str] = set()
    while True:
        try:
            return invoke_as_user(request, path, payload)
        except Refusal as refusal:
            if refusal.code in answered or not _is_answered(request, refusal):
                raise
            answered.add(refusal.code)
            if refusal.code == CONSENT_NEEDED:
                accept_posted_sites(request)
            else:
                payload = {**payload, "Agreed": True}


def _is_answered(request: HttpRequest, refusal: Refusal) -> bool:
    if refusal.code == CONSENT_NEEDED:
        strangers = refusal.members["consent"]
        is_ticked = any(stranger["site"] in request.POST.getlist("accept") for stranger in strangers)
        return is_ticked and not has_site_price_changed(request, strangers)
    if refusal.code != ABOVE_LIMIT or "agreed" not in request.POST:
        return False
    # The page sends back the question that it has asked, which names the price.
    if request.POST["agreed"] != refusal.detail:
        messages.warning(request, PRICE_CHANGED)
        return False
    return True
