"""The pages that send a person to the identity provider, and receive them back."""

from __future__ import annotations

from collections.abc import Callable
from urllib.parse import urlsplit

from allauth.core.exceptions import ImmediateHttpResponse
from allauth.core.ratelimit import consume
from allauth.socialaccount.models import SocialApp
from allauth.socialaccount.providers.oauth2.client import OAuth2Error
from allauth.socialaccount.providers.oauth2.views import OAuth2CallbackView, OAuth2LoginView
from django.http import Http404, HttpRequest, HttpResponse
from django.shortcuts import render
from django.views.decorators.cache import never_cache
from django.views.decorators.http import require_http_methods
from requests import RequestException

from dmsweb.accounts.login.views import too_many
from dmsweb.accounts.openid.adapter import CheckedAdapter, provider_failed
from dmsweb.accounts.openid.provider import provider_name

View = Callable[[HttpRequest], HttpResponse]


@never_cache
@require_http_methods(["GET", "POST"])
def provider_login(request: HttpRequest, provider_id: str) -> HttpResponse:
    """Show a page that asks for confirmation; a POST leads to the provider."""
    if request.method == "POST" and not consume(request, action="login"):
        return too_many(request)
    answer = _spoken(OAuth2LoginView.adapter_view(CheckedAdapter(request, provider_id)), request)
    target = answer.headers.get("Location", "")
    if not urlsplit(target).netloc:
        return answer
    # The security policy allows forms to submit to this site only, and browsers apply it to redirects after a form. The
    # provider may redirect to addresses that nobody knows in advance. So this page leaves the form and continues.
    return render(request, "pages/provider_leaving.html", {"target": target, "provider": provider_name()})


@never_cache
@require_http_methods(["GET", "POST"])
def provider_callback(request: HttpRequest, provider_id: str) -> HttpResponse:
    """Log in the person whom the provider has confirmed."""
    return _spoken(OAuth2CallbackView.adapter_view(CheckedAdapter(request, provider_id)), request)


def _spoken(view: View, request: HttpRequest) -> HttpResponse:
    """Call the view; show the page about the failure if the provider fails before django-allauth handles it."""
    try:
        return view(request)
    except SocialApp.DoesNotExist:
        raise Http404("no such identity provider") from None
    except ImmediateHttpResponse as early:
        answer: HttpResponse = early.response
        return answer
    except (RequestException, OAuth2Error) as error:
        return provider_failed(request, provider_name(), exception=error)
