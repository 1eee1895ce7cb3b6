"""django-allauth's OpenID Connect with stricter checks, and the messages for failed logins."""

import logging
from http import HTTPStatus
from typing import Any

from allauth.socialaccount.adapter import get_adapter
from allauth.socialaccount.models import SocialAccount, SocialApp, SocialToken
from allauth.socialaccount.providers.base import AuthError
from allauth.socialaccount.providers.oauth2.client import OAuth2Error
from allauth.socialaccount.providers.openid_connect.provider import OpenIDConnectProvider
from allauth.socialaccount.providers.openid_connect.views import OpenIDConnectOAuth2Adapter
from django.http import HttpRequest, HttpResponse
from django.shortcuts import render
from requests import ConnectionError as NoConnection
from requests import RequestException, Timeout

from dmsweb.accounts.openid.provider import PROVIDER
from dmsweb.accounts.rules.claims import derive_login_nonce, validate_userinfo, verify_id_token
from dmsweb.accounts.rules.discovery import UntrustedProviderError, validate_discovery_document


class UntrustedLoginError(OAuth2Error):  # type: ignore[misc]
    """An `UntrustedProviderError` that django-allauth handles as a failed login."""


class CheckedAdapter(OpenIDConnectOAuth2Adapter):  # type: ignore[misc]
    """The requests to the provider, with this site's checks."""

    _document: dict[str, Any] | None = None
    _nonce = ""

    @property
    def openid_config(self) -> dict[str, Any]:
        """The provider's discovery document, which must name the configured issuer."""
        if self._document is None:
            provider = self.get_provider()
            document = fetch_provider_json(provider.server_url)
            try:
                self._document = validate_discovery_document(document, provider.app.settings["server_url"])
            except UntrustedProviderError as error:
                raise UntrustedLoginError(str(error)) from error
        return self._document

    def get_access_token_data(
        self, request: HttpRequest, app: SocialApp, client: Any, pkce_code_verifier: str | None = None
    ) -> dict[str, Any]:
        """Exchange the code for a token, and remember the nonce of this login."""
        # RFC 9207: if the answer names its issuer, that must be the provider which was asked.
        if request.GET.get("iss", self.openid_config["issuer"]) != self.openid_config["issuer"]:
            raise UntrustedLoginError("its answer comes from another issuer")
        self._nonce = derive_login_nonce(pkce_code_verifier or "")
        response: dict[str, Any] = super().get_access_token_data(request, app, client, pkce_code_verifier)
        return response

    def complete_login(self, request: HttpRequest, app: SocialApp, token: SocialToken, **kwargs: Any) -> Any:
        """Return the person who logged in; raise Untrusted unless the provider's answers match each other."""
        config = self.openid_config
        try:
            claims = verify_id_token(
                kwargs["response"].get("id_token"),
                fetch_provider_json(config["jwks_uri"]),
                issuer=config["issuer"],
                client=app.client_id,
                nonce=self._nonce,
            )
            data = {"id_token": claims}
            if config.get("userinfo_endpoint"):
                userinfo = fetch_provider_json(
                    config["userinfo_endpoint"], {"Authorization": f"Bearer {token.token}"}
                )
                data["userinfo"] = validate_userinfo(claims, userinfo)
        except UntrustedProviderError as error:
            raise UntrustedLoginError(str(error)) from error
        _require_same_issuer(request, claims["sub"], config["issuer"])
        return self.get_provider().sociallogin_from_response(request, data)


def _require_same_issuer(request: HttpRequest, subject: str, issuer: str) -> None:
    """Refuse a user id that an earlier provider has given out. The new one may mean somebody else by it.

    The account's holder can connect the new provider after logging in another way.
    """
    account = SocialAccount.objects.filter(provider=PROVIDER, uid=subject).first()
    if account is None or account.user_id == request.user.pk:
        return
    if account.extra_data.get("id_token", {}).get("iss", issuer) != issuer:
        raise UntrustedLoginError(
            "this user id was connected through another provider; log in another way, and connect it again"
        )


class CheckedProvider(OpenIDConnectProvider):  # type: ignore[misc]
    """The provider with this site's parameters: a nonce, and nothing from the address of the request."""

    oauth2_adapter_class = CheckedAdapter

    def get_pkce_params(self) -> dict[str, Any]:
        """Add the nonce, which follows from the verifier."""
        params: dict[str, Any] = super().get_pkce_params()
        return params | {"nonce": derive_login_nonce(params["code_verifier"])}

    def get_scope_from_request(self, request: HttpRequest) -> list[str]:
        """Return the scope that this site needs; ignore the request."""
        scope: list[str] = self.get_scope()
        return scope

    def get_auth_params_from_request(self, request: HttpRequest, action: str) -> dict[str, Any]:
        """Return the configured parameters; ignore the request."""
        params: dict[str, Any] = self.get_auth_params()
        return params


def fetch_provider_json(address: str, headers: dict[str, str] | None = None) -> Any:
    """Return the JSON document at an address of the provider."""
    with get_adapter().get_requests_session() as session:
        response = session.get(address, headers=headers)
        response.raise_for_status()
    return response.json()


logger = logging.getLogger(__name__)
PROVIDER_ERROR_MAX_CHARS = 200


def render_provider_failure(
    request: HttpRequest,
    provider: str,
    *,
    error: str | None = None,
    exception: BaseException | None = None,
    started_here: bool = True,
) -> HttpResponse:
    """Return the page that says why the login through the provider failed, and what to do."""
    provider_error = " ".join(request.GET.get(name, "") for name in ("error", "error_description")).strip()
    status, detail, hint = describe_provider_failure(
        provider, error, exception, provider_error[:PROVIDER_ERROR_MAX_CHARS], started_here=started_here
    )
    if status != HTTPStatus.OK:
        logger.warning("no login through %s: %s", provider, detail, exc_info=exception)
    context = {"provider": provider, "detail": detail, "hint": hint}
    response = render(request, "pages/provider_failed.html", context, status=status)
    response.headers["Cache-Control"] = "no-store"
    return response


def describe_provider_failure(
    provider: str,
    error: str | None,
    exception: BaseException | None,
    provider_error: str,
    *,
    started_here: bool,
) -> tuple[HTTPStatus, str, str]:
    """Return the status, what went wrong, and what the person can do."""
    retry_hint = "Try again in a moment. Your password and passkeys of this site still work."
    admin_hint = "Tell the administrator of this site, whose log has the details."
    # Some providers omit the state after a person has declined. This answer relies on nothing from the provider.
    if error == AuthError.CANCELLED or provider_error.split(" ", 1)[0] == "access_denied":
        return HTTPStatus.OK, f"The login through {provider} was cancelled.", "You can try again at any time."
    if not started_here:
        text = f"This answer of {provider} does not belong to a login that this browser began in the last 10 minutes."
        return HTTPStatus.FORBIDDEN, text, "Log in again from this site, and allow its cookies."
    if isinstance(exception, UntrustedLoginError):
        return (
            HTTPStatus.FORBIDDEN,
            f"This site does not accept the answer of {provider}: {exception}.",
            admin_hint,
        )
    if isinstance(exception, Timeout):
        return HTTPStatus.SERVICE_UNAVAILABLE, f"{provider} did not answer in time.", retry_hint
    if isinstance(exception, NoConnection):
        return HTTPStatus.SERVICE_UNAVAILABLE, f"{provider} cannot be reached.", retry_hint
    if isinstance(exception, RequestException):
        return HTTPStatus.BAD_GATEWAY, f"{provider} sent an answer that this site cannot read.", retry_hint
    if exception is not None:
        return HTTPStatus.BAD_GATEWAY, f"{provider} did not confirm the login to this site.", admin_hint
    return (
        HTTPStatus.FORBIDDEN,
        f"{provider} did not let you in: {provider_error or 'it gave no reason'}.",
        admin_hint,
    )
