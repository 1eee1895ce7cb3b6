"""The form with which people set the price above which they want to be asked."""

from django.contrib import messages
from django.contrib.auth.decorators import login_required
from django.http import HttpRequest, HttpResponse
from django.shortcuts import redirect
from django.views.decorators.http import require_POST

from node.capability.rules.money import Money
from node.pages.requests import flash_refusals, invoke_as_user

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
