"""Back-channel logout: the identity provider tells this site whose login has ended.

https://openid.net/specs/openid-connect-backchannel-1_0.html
"""

from __future__ import annotations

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
from dmsweb.accounts.openid.adapter import CheckedAdapter, provider_get
from dmsweb.accounts.openid.logins import logins_end
from dmsweb.accounts.openid.rules.claims import key_known, logout_of
from dmsweb.accounts.openid.rules.discovery import Distrusted

logger = logging.getLogger(__name__)


class Published:
    """The provider's issuer and keys. Anybody can send a token, so not every one may cause requests to the provider."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._of = ""
        self._read_at = 0.0
        self._issuer = ""
        self._keys: Any = None

    def read(self, adapter: CheckedAdapter, token: str) -> tuple[str, Any]:
        """Return issuer and keys. Read them again if they are old, or if the token names another key."""
        with self._lock:
            where, age_s = adapter.get_provider().server_url, time.monotonic() - self._read_at
            stale = age_s > NUMBERS.oidc_keys_kept_s or (
                age_s > NUMBERS.oidc_keys_again_s and not key_known(token, self._keys)
            )
            if stale or self._of != where:
                config = adapter.openid_config
                self._issuer, self._keys = config["issuer"], provider_get(config["jwks_uri"])
                self._of, self._read_at = where, time.monotonic()
            return self._issuer, self._keys


PUBLISHED = Published()


@never_cache
@csrf_exempt
@require_POST
def provider_logout(request: HttpRequest, provider_id: str) -> HttpResponse:
    """End the logins that a signed logout token of the provider names."""
    adapter, token = CheckedAdapter(request, provider_id), request.POST.get("logout_token", "")
    try:
        client = adapter.get_provider().app.client_id
        issuer, keys = PUBLISHED.read(adapter, token)
        sub, sid = logout_of(token, keys, issuer=issuer, client=client)
    except SocialApp.DoesNotExist:
        raise Http404("no such identity provider") from None
    except (Distrusted, OAuth2Error, RequestException) as error:
        logger.warning("a logout of the identity provider was not accepted: %s", error)
        return JsonResponse({"error": "invalid_request", "error_description": str(error)[:200]}, status=400)
    logger.info("the identity provider ended %d logins", logins_end(sub, sid))
    return HttpResponse(status=200)
