"""Back-channel logout: the identity provider tells this site whose login has ended.

https://openid.net/specs/openid-connect-backchannel-1_0.html
"""

import logging
import threading
import time
from typing import Any

from allauth.socialaccount.models import SocialApp
from allauth.socialaccount.providers.oauth2.client import OAuth2Error
from django.http import Http404, HttpRequest, HttpResponse, JsonResponse
from django.views.decorators.cache import never_cache
from django.views.decorators.csrf import csrf_exempt
from django.views.decorators.http import require_POST
from requests import RequestException

from capabilities.config.numbers import NUMBERS
from dmsweb.accounts.openid.adapter import CheckedAdapter, fetch_provider_json
from dmsweb.accounts.openid.logins import revoke_provider_logins
from dmsweb.accounts.rules.claims import has_signing_key, verify_logout_token
from dmsweb.accounts.rules.discovery import UntrustedProviderError

logger = logging.getLogger(__name__)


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
