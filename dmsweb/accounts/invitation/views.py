"""The page on which an invited person creates an account, with a password or through an identity provider."""

from http import HTTPStatus

from allauth.core.ratelimit import consume
from django.contrib.auth import login
from django.http import HttpRequest, HttpResponse
from django.shortcuts import redirect, render
from django.views.decorators.cache import never_cache
from django.views.decorators.debug import sensitive_post_parameters
from django.views.decorators.http import require_http_methods

from capabilities.people.rules import describe_role
from capabilities.rules.refusal import Refusal
from dmsweb.accounts.invitation.services import (
    SESSION_KEY,
    accept_person_invitation,
    get_invitation_by_secret,
)
from dmsweb.accounts.login.views import BACKEND, record_login_session, too_many
from dmsweb.accounts.openid.provider import load_login_provider_name


@never_cache
@sensitive_post_parameters("password")
@require_http_methods(["GET", "POST"])
def invited(request: HttpRequest, secret: str) -> HttpResponse:
    """Show the invitation; a POST creates the account and logs it in."""
    refusal: Refusal | None = None
    try:
        row = get_invitation_by_secret(secret)
    except Refusal as spent:
        return render(request, "pages/invited.html", {"refusal": spent}, status=spent.status)
    request.session[SESSION_KEY] = row.digest
    if request.method == "POST":
        if not consume(request, action="signup"):
            return too_many(request)
        try:
            user = accept_person_invitation(
                secret, request.POST.get("name", ""), request.POST.get("password", "")
            )
        except Refusal as error:
            if error.status == HTTPStatus.TOO_MANY_REQUESTS:
                return too_many(request, error)
            refusal = error
        else:
            request.session.pop(SESSION_KEY, None)
            login(request, user, backend=BACKEND)
            record_login_session(request)
            return redirect("overview")
    context = {
        "invitation": row,
        "about": describe_role(row.role.name, row.role.title),
        "refusal": refusal,
        "name": request.POST.get("name", row.name),
        "provider": load_login_provider_name(),
    }
    return render(request, "pages/invited.html", context, status=refusal.status if refusal else 200)
