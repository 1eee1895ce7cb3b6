"""Pages to log in, and to manage one's own password, second factors and logins."""

from http import HTTPStatus
from typing import Any

from allauth.account.utils import perform_login
from allauth.account.views import LoginView, PasswordResetDoneView, PasswordResetView
from allauth.mfa.models import Authenticator
from allauth.usersessions.models import UserSession
from allauth.usersessions.views import ListUserSessionsView
from django.contrib import messages
from django.contrib.auth import login, logout
from django.contrib.auth.decorators import login_required
from django.http import HttpRequest, HttpResponse
from django.shortcuts import redirect, render
from django.views.decorators.cache import never_cache
from django.views.decorators.http import require_http_methods, require_safe

from capabilities.caller import LOGIN_MADE_WITH
from capabilities.rules.refusal import Refusal
from dmsweb.accounts.computer.middleware import get_tunnel_token_key
from dmsweb.accounts.mail import can_send_mail
from dmsweb.accounts.models import LoginLink
from dmsweb.accounts.openid.provider import load_login_provider_name
from dmsweb.accounts.services import redeem_login_link

LIMITED_WAIT_S = 60  # the limits of login attempts count by the minute

BACKEND = "django.contrib.auth.backends.ModelBackend"


class PasswordLoginView(LoginView):  # type: ignore[misc]
    """The login with name and password; the number of attempts is limited."""

    template_name = "pages/login.html"

    def get_context_data(self, **kwargs: Any) -> dict[str, Any]:
        """Add the name of the identity provider, if there is one."""
        context: dict[str, object] = super().get_context_data(**kwargs)
        return context | {"provider": load_login_provider_name()}


def too_many(request: HttpRequest, refusal: Refusal | None = None) -> HttpResponse:
    """Answer 429 with the seconds to wait."""
    wait_s = refusal.members["retry_after_s"] if refusal is not None else LIMITED_WAIT_S
    text = refusal.detail if refusal is not None else "too many login attempts"
    context = {"text": text, "wait_s": wait_s}
    response = render(request, "429.html", context, status=HTTPStatus.TOO_MANY_REQUESTS)
    response.headers["Retry-After"] = str(wait_s)
    return response


def record_login_session(request: HttpRequest) -> None:
    """Add a login that did not use the login page to the person's list of logins."""
    UserSession.objects.create_from_request(request)


@never_cache
@require_http_methods(["GET", "POST"])
def login_link(request: HttpRequest, token: str) -> HttpResponse:
    """Log in with a one-time link. Only the button uses it up, so that a link preview does not."""
    if request.method != "POST":
        return render(request, "pages/login_link.html")
    try:
        link = redeem_login_link(token, made_with=get_tunnel_token_key(request))
    except Refusal as refusal:
        return render(request, "pages/login_link.html", {"refusal": refusal}, status=refusal.status)
    if link.made_with:
        return _begin_computer_login(request, link)
    login(request, link.user, backend=BACKEND)
    record_login_session(request)
    return redirect("overview")


def _begin_computer_login(request: HttpRequest, link: LoginLink) -> HttpResponse:
    """Log in as after a correct password, so that an account with a second factor is asked for it."""
    if request.user.pk == link.user_id:
        return redirect("overview")
    # Django would empty the session of another account only later, together with the token's key.
    logout(request)
    request.session[LOGIN_MADE_WITH] = link.made_with
    response: HttpResponse = perform_login(request, link.user)
    return response


PK_DIGITS = 19  # the number of digits of the largest integer in a database


@require_safe
@login_required
def security(request: HttpRequest) -> HttpResponse:
    """Show how the person can log in, with links to change it."""
    factor_types = list(Authenticator.objects.filter(user_id=request.user.pk).values_list("type", flat=True))
    context = {
        "has_password": getattr(request.user, "has_usable_password", bool)(),
        "totp": Authenticator.Type.TOTP in factor_types,
        "keys": factor_types.count(Authenticator.Type.WEBAUTHN),
        "codes": Authenticator.Type.RECOVERY_CODES in factor_types,
        "provider": load_login_provider_name(),
        "email": getattr(request.user, "email", ""),
        "mails": can_send_mail(),
    }
    return render(request, "pages/security.html", context)


class LoginListView(ListUserSessionsView):  # type: ignore[misc]
    """The logins of a person. A POST ends the one that it names, or all others, with their open sockets."""

    def post(self, request: HttpRequest, *args: Any, **kwargs: Any) -> HttpResponse:
        """End the login that the form names, or all others."""
        login_id = request.POST.get("login", "")
        if not login_id:
            response: HttpResponse = super().post(request, *args, **kwargs)
            return response
        sessions = UserSession.objects.filter(user_id=request.user.pk)
        login = (
            sessions.filter(pk=int(login_id)).first()
            if login_id.isdecimal() and len(login_id) < PK_DIGITS
            else None
        )
        if login is None:
            messages.info(request, "That login has already ended.")
            return redirect("usersessions_list")
        login.end()
        messages.success(request, "The login has been ended.")
        return redirect("usersessions_list")


class _MailContextMixin:
    """A page that depends on whether this site can send e-mail."""

    def get_context_data(self, **kwargs: Any) -> dict[str, Any]:
        """Add `mails`, so that the page does not promise an e-mail that is never sent."""
        context: dict[str, object] = super().get_context_data(**kwargs)  # type: ignore[misc]
        return context | {"mails": can_send_mail()}


class ForgottenPasswordView(_MailContextMixin, PasswordResetView):  # type: ignore[misc]
    """The page that requests an e-mail with a link to reset the password."""


class ForgottenPasswordSentView(_MailContextMixin, PasswordResetDoneView):  # type: ignore[misc]
    """The page after that request."""
