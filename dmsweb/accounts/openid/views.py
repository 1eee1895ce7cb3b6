"""The pages that send a person to the identity provider, and receive them back."""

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
from dmsweb.accounts.openid.adapter import CheckedAdapter, render_provider_failure
from dmsweb.accounts.openid.provider import load_login_provider_name

View = Callable[[HttpRequest], HttpResponse]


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
