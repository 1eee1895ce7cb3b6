"""django-allauth's OpenID Connect with stricter checks, and the messages for failed logins."""

from __future__ import annotations

import logging
from http import HTTPStatus
from typing import Any

from allauth.socialaccount.adapter import get_adapter
from allauth.socialaccount.models import SocialApp, SocialToken
from allauth.socialaccount.providers.base import AuthError
from allauth.socialaccount.providers.oauth2.client import OAuth2Error
from allauth.socialaccount.providers.openid_connect.provider import OpenIDConnectProvider
from allauth.socialaccount.providers.openid_connect.views import OpenIDConnectOAuth2Adapter
from django.http import HttpRequest, HttpResponse
from django.shortcuts import render
from requests import ConnectionError as NoConnection
from requests import RequestException, Timeout

from dmsweb.accounts.openid.rules.claims import claims_of, nonce_of, same_person
from dmsweb.accounts.openid.rules.discovery import Distrusted, discovered


class Untrusted(OAuth2Error):  # type: ignore[misc]
    """A `Distrusted` that django-allauth handles as a failed login."""


class CheckedAdapter(OpenIDConnectOAuth2Adapter):  # type: ignore[misc]
    """The requests to the provider, with this site's checks."""

    _document: dict[str, Any] | None = None
    _nonce = ""

    @property
    def openid_config(self) -> dict[str, Any]:
        """The provider's discovery document, which must name the configured issuer."""
        if self._document is None:
            provider = self.get_provider()
            document = provider_get(provider.server_url)
            try:
                self._document = discovered(document, provider.app.settings["server_url"])
            except Distrusted as error:
                raise Untrusted(str(error)) from error
        return self._document

    def get_access_token_data(
        self, request: HttpRequest, app: SocialApp, client: Any, pkce_code_verifier: str | None = None
    ) -> dict[str, Any]:
        """Exchange the code for a token, and remember the nonce of this login."""
        # RFC 9207: if the answer names its issuer, that must be the provider which was asked.
        if request.GET.get("iss", self.openid_config["issuer"]) != self.openid_config["issuer"]:
            raise Untrusted("its answer comes from another issuer")
        self._nonce = nonce_of(pkce_code_verifier or "")
        answer: dict[str, Any] = super().get_access_token_data(request, app, client, pkce_code_verifier)
        return answer

    def complete_login(self, request: HttpRequest, app: SocialApp, token: SocialToken, **kwargs: Any) -> Any:
        """Return the person who logged in; raise Untrusted unless the provider's answers match each other."""
        config = self.openid_config
        try:
            claims = claims_of(
                kwargs["response"].get("id_token"),
                provider_get(config["jwks_uri"]),
                issuer=config["issuer"],
                client=app.client_id,
                nonce=self._nonce,
            )
            data = {"id_token": claims}
            if config.get("userinfo_endpoint"):
                told = provider_get(config["userinfo_endpoint"], {"Authorization": f"Bearer {token.token}"})
                data["userinfo"] = same_person(claims, told)
        except Distrusted as error:
            raise Untrusted(str(error)) from error
        return self.get_provider().sociallogin_from_response(request, data)


class CheckedProvider(OpenIDConnectProvider):  # type: ignore[misc]
    """The provider with this site's parameters: a nonce, and nothing from the address of the request."""

    oauth2_adapter_class = CheckedAdapter

    def get_pkce_params(self) -> dict[str, Any]:
        """Add the nonce, which follows from the verifier."""
        params: dict[str, Any] = super().get_pkce_params()
        return params | {"nonce": nonce_of(params["code_verifier"])}

    def get_scope_from_request(self, request: HttpRequest) -> list[str]:
        """Return the scope that this site needs; ignore the request."""
        scope: list[str] = self.get_scope()
        return scope

    def get_auth_params_from_request(self, request: HttpRequest, action: str) -> dict[str, Any]:
        """Return the configured parameters; ignore the request."""
        params: dict[str, Any] = self.get_auth_params()
        return params


def provider_get(address: str, headers: dict[str, str] | None = None) -> Any:
    """Return the JSON document at an address of the provider."""
    with get_adapter().get_requests_session() as session:
        answer = session.get(address, headers=headers)
        answer.raise_for_status()
    return answer.json()


logger = logging.getLogger(__name__)
TOLD_MAX_CHARS = 200


def provider_failed(
    request: HttpRequest,
    provider: str,
    *,
    error: str | None = None,
    exception: BaseException | None = None,
    began_here: bool = True,
) -> HttpResponse:
    """Return the page that says why the login through the provider failed, and what to do."""
    told = " ".join(request.GET.get(name, "") for name in ("error", "error_description")).strip()
    status, detail, hint = words(provider, error, exception, told[:TOLD_MAX_CHARS], began_here=began_here)
    if status != HTTPStatus.OK:
        logger.warning("no login through %s: %s", provider, detail, exc_info=exception)
    context = {"provider": provider, "detail": detail, "hint": hint}
    answer = render(request, "pages/provider_failed.html", context, status=status)
    answer.headers["Cache-Control"] = "no-store"
    return answer


def words(
    provider: str, error: str | None, exception: BaseException | None, told: str, *, began_here: bool
) -> tuple[HTTPStatus, str, str]:
    """Return the status, what went wrong, and what the person can do."""
    again = "Try again in a moment. Your password and passkeys of this site still work."
    ask = "Tell the administrator of this site, whose log has the details."
    # Some providers omit the state after a person has declined. This answer relies on nothing from the provider.
    if error == AuthError.CANCELLED or told.split(" ", 1)[0] == "access_denied":
        return HTTPStatus.OK, f"The login through {provider} was cancelled.", "You can try again at any time."
    if not began_here:
        text = f"This answer of {provider} does not belong to a login that this browser began in the last 10 minutes."
        return HTTPStatus.FORBIDDEN, text, "Log in again from this site, and allow its cookies."
    if isinstance(exception, Untrusted):
        return HTTPStatus.FORBIDDEN, f"This site does not accept the answer of {provider}: {exception}.", ask
    if isinstance(exception, Timeout):
        return HTTPStatus.SERVICE_UNAVAILABLE, f"{provider} did not answer in time.", again
    if isinstance(exception, NoConnection):
        return HTTPStatus.SERVICE_UNAVAILABLE, f"{provider} cannot be reached.", again
    if isinstance(exception, RequestException):
        return HTTPStatus.BAD_GATEWAY, f"{provider} sent an answer that this site cannot read.", again
    if exception is not None:
        return HTTPStatus.BAD_GATEWAY, f"{provider} did not confirm the login to this site.", ask
    return HTTPStatus.FORBIDDEN, f"{provider} did not let you in: {told or 'it gave no reason'}.", ask
