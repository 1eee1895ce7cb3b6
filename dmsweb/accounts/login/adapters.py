"""This site's rules for django-allauth: sign-up by invitation only, and encrypted second factors."""

from copy import copy
from ipaddress import ip_address
from typing import Any
from urllib.parse import urljoin, urlsplit

from allauth.account.adapter import DefaultAccountAdapter
from allauth.core import context
from allauth.core.exceptions import ImmediateHttpResponse
from allauth.mfa.adapter import DefaultMFAAdapter
from allauth.socialaccount.adapter import DefaultSocialAccountAdapter
from allauth.socialaccount.models import SocialApp
from allauth.socialaccount.providers.openid_connect.provider import OpenIDConnectProvider
from django.contrib.messages import WARNING
from django.db import transaction
from django.http import HttpRequest
from django.shortcuts import render
from django.urls import reverse
from django.utils.http import url_has_allowed_host_and_scheme

from capabilities.caller import get_caller_address
from capabilities.key import custody
from capabilities.rules.refusal import Refusal
from dmsweb.accounts.invitation.services import (
    SESSION_KEY,
    get_invitation_by_digest,
    redeem_invitation_for_user,
)
from dmsweb.accounts.mail import can_send_mail, resolve_mail_sender
from dmsweb.accounts.models import User
from dmsweb.accounts.openid.adapter import CheckedProvider, render_provider_failure
from dmsweb.accounts.openid.provider import find_stored_social_app
from dmsweb.origins import list_own_origins, parse_origin
from dmsweb.site.values import EffectiveSettings

EMAIL_SENT_TEMPLATE = "account/messages/email_confirmation_sent.txt"
NO_EMAIL_MESSAGE = "This site sends no e-mail. It saved the address, but cannot verify it."
UNKNOWN_ADDRESS = "0.0.0.0"  # a client on a unix socket or at the endpoint has no address
FACTOR = b"dms:second-factor:1"
SEALED = "sealed:"


class AccountAdapter(DefaultAccountAdapter):  # type: ignore[misc]
    """The rules for accounts: only administrators and invitations create them."""

    def is_open_for_signup(self, request: HttpRequest) -> bool:
        """Return False: nobody can sign up without an invitation."""
        return False

    def get_client_ip(self, request: HttpRequest) -> str:
        """Return the client's address as the audit log has it, if that is an IP address."""
        try:
            return str(ip_address(get_caller_address(request)))
        except ValueError:
            return UNKNOWN_ADDRESS

    def get_from_email(self) -> str:
        """Return the sender that the site's settings name."""
        return resolve_mail_sender(EffectiveSettings())

    def pre_authenticate(self, request: HttpRequest, **credentials: Any) -> None:
        """Count the attempt for its account. The library counts for each Host header, whose port the client chooses."""
        anywhere = copy(request)
        anywhere.META = {**request.META, "HTTP_HOST": "localhost"}
        super().pre_authenticate(anywhere, **credentials)

    def is_safe_url(self, url: str | None) -> bool:
        """Say whether a page may redirect to `url` (`next=`): only to this site's pages, not to another port."""
        if not url:
            return False
        request = context.request
        own = list_own_origins(request.get_host(), secure=request.is_secure())
        try:
            netloc = urlsplit(url).netloc
        except ValueError:
            return False
        allowed_hosts = (
            {netloc} if parse_origin(urljoin(request.build_absolute_uri("/"), url)) in own else set()
        )
        # Django refuses long addresses. The query, which may hold a long path of a service, cannot change the host.
        return url_has_allowed_host_and_scheme(url.partition("?")[0], allowed_hosts=allowed_hosts)

    def add_message(
        self,
        request: HttpRequest,
        level: int,
        message_template: str | None = None,
        message_context: dict[str, object] | None = None,
        extra_tags: str = "",
        message: str | None = None,
    ) -> None:
        """Add a message; replace "e-mail sent" on a site that sends no e-mail."""
        if message_template == EMAIL_SENT_TEMPLATE and not can_send_mail():
            level, message = WARNING, NO_EMAIL_MESSAGE
        super().add_message(request, level, message_template, message_context, extra_tags, message)

    def get_reauthentication_methods(self, user: Any) -> list[dict[str, Any]]:
        """Return the ways to log in again. People with neither password nor second factor must set a password first."""
        methods: list[dict[str, Any]] = super().get_reauthentication_methods(user)
        if methods or not user.is_authenticated:
            return methods
        url = reverse("account_set_password")
        return [{"id": "set_password", "description": "Set a password", "url": url}]


class FactorAdapter(DefaultMFAAdapter):  # type: ignore[misc]
    """The rules for second factors. Secrets of authenticator apps and recovery codes are encrypted in the database."""

    def encrypt(self, text: str) -> str:
        """Encrypt the text with the site's key."""
        return SEALED + custody.seal_secret(text.encode(), FACTOR).hex()

    def decrypt(self, encrypted_text: str) -> str:
        """Decrypt the text with the site's key."""
        return custody.unseal_secret(bytes.fromhex(encrypted_text.removeprefix(SEALED)), FACTOR).decode()


class SocialAdapter(DefaultSocialAccountAdapter):  # type: ignore[misc]
    """The rules for identity providers.

    They log in existing accounts; new people need an open invitation in the same browser.
    """

    def list_apps(
        self, request: HttpRequest, provider: str | None = None, client_id: str | None = None
    ) -> list[SocialApp]:
        """Return the providers that match, with the one that the site has stored."""
        apps: list[SocialApp] = super().list_apps(request, provider, client_id)
        app = find_stored_social_app()
        if app and provider in (None, app.provider, app.provider_id) and client_id in (None, app.client_id):
            apps.append(app)
        return apps

    def get_provider(self, request: HttpRequest, provider: str, client_id: str | None = None) -> Any:
        """Return the provider with this site's stricter checks."""
        default_provider = super().get_provider(request, provider, client_id)
        if isinstance(default_provider, OpenIDConnectProvider):
            return CheckedProvider(request, app=default_provider.app)
        return default_provider

    def on_authentication_error(
        self,
        request: HttpRequest,
        provider: Any,
        error: Any = None,
        exception: BaseException | None = None,
        extra_context: dict[str, object] | None = None,
    ) -> None:
        """Show the page that explains why the login failed."""
        started_here = "callback_view" not in (extra_context or {}) or "state" in (extra_context or {})
        raise ImmediateHttpResponse(
            render_provider_failure(
                request, provider.name, error=error, exception=exception, started_here=started_here
            )
        )

    def is_open_for_signup(self, request: HttpRequest, sociallogin: Any) -> bool:
        """Say whether the browser's session has a valid invitation."""
        try:
            get_invitation_by_digest(request.session.get(SESSION_KEY, ""))
        except Refusal:
            return False
        return True

    def save_user(self, request: HttpRequest, sociallogin: Any, form: Any = None) -> Any:
        """Create the account with the role and team of the invitation."""
        try:
            with transaction.atomic():
                _fill_missing_username(
                    sociallogin.user, get_invitation_by_digest(request.session.get(SESSION_KEY, "")).name
                )
                user = super().save_user(request, sociallogin, form)
                redeem_invitation_for_user(request.session.get(SESSION_KEY, ""), user)
        except Refusal as refusal:
            # Somebody else has used the invitation, or the person who made it may no longer give this role.
            context = {"refusal": refusal}
            response = render(request, "pages/invited.html", context, status=refusal.status)
            raise ImmediateHttpResponse(response) from refusal
        request.session.pop(SESSION_KEY, None)
        return user


def _fill_missing_username(user: User, offered: str) -> None:
    """Take the name from the invitation if the provider gave no usable one."""
    if not user.username and offered and not User.objects.filter(username__iexact=offered).exists():
        user.username = offered
