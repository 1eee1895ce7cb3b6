"""The views that send a person to the identity provider, receive them back, and accept back-channel logouts.

Back-channel logout: https://openid.net/specs/openid-connect-backchannel-1_0.html
"""

import logging
import threading
import time
from collections.abc import Callable
from typing import Any
from urllib.parse import urlsplit

from allauth.core.exceptions import ImmediateHttpResponse
from allauth.core.ratelimit import consume
from allauth.socialaccount.models import SocialApp
from allauth.socialaccount.providers.oauth2.client import OAuth2Error
from allauth.socialaccount.providers.oauth2.views import OAuth2CallbackView, OAuth2LoginView
from django.http import Http404, HttpRequest, HttpResponse, JsonResponse
from django.shortcuts import render
from django.views.decorators.cache import never_cache
from django.views.decorators.csrf import csrf_exempt
from django.views.decorators.http import require_http_methods, require_POST
from requests import RequestException

from capabilities.config.numbers import NUMBERS
from dmsweb.accounts.login.views import too_many
from dmsweb.accounts.openid.adapter import CheckedAdapter, fetch_provider_json, render_provider_failure
from dmsweb.accounts.openid.logins import revoke_provider_logins
from dmsweb.accounts.openid.provider import load_login_provider_name
from dmsweb.accounts.rules.claims import has_signing_key, verify_logout_token
from dmsweb.accounts.rules.discovery import UntrustedProviderError

View = Callable[[HttpRequest], HttpResponse]

logger = logging.getLogger(__name__)


@never_cache
@require_http_methods(["GET", "POST"])
def provider_login(request: HttpRequest, provider_id: str) -> HttpResponse:
    """Show a page that asks for confirmation; a POST leads to the provider."""
    if request.method == "POST" and not consume(request, action="login"):
        return too_many(request)
    response = _call_provider_view(
        OAuth2LoginView.adapter_view(CheckedAdapter(request, provider_id)), request
    )
    target = response.headers.get("Location", "")
    if not urlsplit(target).netloc:
        return response
    # The security policy allows forms to submit to this site only, and browsers apply it to redirects after a form. The
    # provider may redirect to addresses that nobody knows in advance. So this page leaves the form and continues.
    return render(
        request, "pages/provider_leaving.html", {"target": target, "provider": load_login_provider_name()}
    )


@never_cache
@require_http_methods(["GET", "POST"])
def provider_callback(request: HttpRequest, provider_id: str) -> HttpResponse:
    """Log in the person whom the provider has confirmed."""
    return _call_provider_view(OAuth2CallbackView.adapter_view(CheckedAdapter(request, provider_id)), request)


def _call_provider_view(view: View, request: HttpRequest) -> HttpResponse:
    """Call the view; show the page about the failure if the provider fails before django-allauth handles it."""
    try:
        return view(request)
    except SocialApp.DoesNotExist:
        raise Http404("no such identity provider") from None
    except ImmediateHttpResponse as early:
        response: HttpResponse = early.response
        return response
    except (RequestException, OAuth2Error) as error:
        return render_provider_failure(request, load_login_provider_name(), exception=error)


class ProviderKeyCache:
    """The provider's issuer and keys. Anybody can send a token, so not every one may cause requests to the provider."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._server_url = ""
        self._read_at = 0.0
        self._issuer = ""
        self._keys: Any = None

    def read(self, adapter: CheckedAdapter, token: str) -> tuple[str, Any]:
        """Return issuer and keys. Read them again if they are old, or if the token names another key."""
        with self._lock:
            server_url, age_s = adapter.get_provider().server_url, time.monotonic() - self._read_at
            stale = age_s > NUMBERS.oidc_keys_kept_s or (
                age_s > NUMBERS.oidc_keys_again_s and not has_signing_key(token, self._keys)
            )
            if stale or self._server_url != server_url:
                config = adapter.openid_config
                self._issuer, self._keys = config["issuer"], fetch_provider_json(config["jwks_uri"])
                self._server_url, self._read_at = server_url, time.monotonic()
            return self._issuer, self._keys


PROVIDER_KEYS = ProviderKeyCache()


@never_cache
@csrf_exempt
@require_POST
def provider_logout(request: HttpRequest, provider_id: str) -> HttpResponse:
    """End the logins that a signed logout token of the provider names."""
    adapter, token = CheckedAdapter(request, provider_id), request.POST.get("logout_token", "")
    try:
        client = adapter.get_provider().app.client_id
        issuer, keys = PROVIDER_KEYS.read(adapter, token)
        sub, sid = verify_logout_token(token, keys, issuer=issuer, client=client)
    except SocialApp.DoesNotExist:
        raise Http404("no such identity provider") from None
    except (UntrustedProviderError, OAuth2Error, RequestException) as error:
        logger.warning("a logout of the identity provider was not accepted: %s", error)
        return JsonResponse({"error": "invalid_request", "error_description": str(error)[:200]}, status=400)
    logger.info("the identity provider ended %d logins", revoke_provider_logins(sub, sid))
    return HttpResponse(status=200)
