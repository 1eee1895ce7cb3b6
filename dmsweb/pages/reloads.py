"""Keeps the reload of a page from repeating the action of its form.

A browser reloads the answer to a POST by sending the POST again. Most views therefore redirect. Those that show
something only once, such as a new token, render a page instead. This middleware puts such a page aside and redirects
to it, so no view has to think of reloads.

A page waits in the cache, which worker nodes can read. So it is encrypted with the ticket in its address.
"""

import base64
import json
import secrets
from collections.abc import Callable
from http import HTTPStatus
from typing import Any, Final
from urllib.parse import urlsplit

from cryptography.fernet import Fernet, InvalidToken
from django.core.cache import cache
from django.db import connection
from django.http import HttpRequest, HttpResponse, HttpResponseRedirect, QueryDict
from django.utils.cache import add_never_cache_headers
from django.utils.crypto import salted_hmac
from django.utils.http import escape_leading_slashes, url_has_allowed_host_and_scheme

from capabilities.config.numbers import NUMBERS

TICKET: Final = "shown"
WRITES: Final = ("INSERT", "UPDATE", "DELETE")


class ReloadGuardMiddleware:
    """Answers a form that has changed something with a redirect, and shows the view's page once at that address."""

    def __init__(self, get_response: Callable[[HttpRequest], HttpResponse]) -> None:
        self.get_response = get_response

    def __call__(self, request: HttpRequest) -> HttpResponse:
        if request.method == "GET" and TICKET in request.GET:
            return _take_page(request, request.GET[TICKET]) or _redirect_to_form(request)
        if request.method != "POST":
            return self.get_response(request)
        if TICKET in request.GET:
            _drop_ticket(request)
        watcher = _WriteWatcher()
        with connection.execute_wrapper(watcher):
            response = self.get_response(request)
        # A preview or a refused form has done nothing. Its reload must bring back what the person has typed.
        if watcher.has_written and _is_page_after_form(request, response):
            return _store_page_and_redirect(request, response)
        return response


class _WriteWatcher:
    """Notices a write to the database. Actions on other machines count too, because they write to the audit log."""

    has_written = False

    def __call__(self, execute: Callable[..., Any], sql: str, *arguments: object) -> Any:
        self.has_written |= sql.lstrip().startswith(WRITES)
        return execute(sql, *arguments)


def _drop_ticket(request: HttpRequest) -> None:
    """Hide the used ticket that a form on a stored page sends along. Views would pass it on in their redirects."""
    query = request.GET.copy()
    del query[TICKET]
    request.META["QUERY_STRING"] = query.urlencode()
    request.GET = QueryDict(request.META["QUERY_STRING"])


def _is_page_after_form(request: HttpRequest, response: HttpResponse) -> bool:
    return (
        HTTPStatus.OK <= response.status_code < HTTPStatus.MULTIPLE_CHOICES
        and not response.streaming
        and response.get("Content-Type", "").startswith("text/html")
        and "HX-Request" not in request.headers
        and "csrfmiddlewaretoken" in request.POST
    )


def _store_page_and_redirect(request: HttpRequest, page: HttpResponse) -> HttpResponse:
    ticket = secrets.token_urlsafe(24)
    key, cipher = _derive_key_and_cipher(request, ticket)
    sealed = cipher.encrypt(json.dumps([dict(page.headers), page.text]).encode())
    cache.set(key, sealed.decode(), NUMBERS.form_answer_kept_s)
    response = _redirect_with_ticket(request.build_absolute_uri(), ticket)
    response.cookies = page.cookies
    return response


def _take_page(request: HttpRequest, ticket: str) -> HttpResponse | None:
    """Return the page of a ticket, and forget it. None if it has been shown, or belongs to another login."""
    key, cipher = _derive_key_and_cipher(request, ticket)
    try:
        headers, text = json.loads(cipher.decrypt(cache.get(key, "")))
    except InvalidToken:
        return None
    cache.delete(key)
    page = HttpResponse(text, headers=headers)
    add_never_cache_headers(page)
    return page


def _derive_key_and_cipher(request: HttpRequest, ticket: str) -> tuple[str, Fernet]:
    digest = salted_hmac(__name__, f"{request.session.session_key} {ticket}", algorithm="sha512").digest()
    return f"page:{digest[:32].hex()}", Fernet(base64.urlsafe_b64encode(digest[32:]))


def _redirect_to_form(request: HttpRequest) -> HttpResponse:
    """Lead a reload to the page that had the form, because the form's own address may take only a POST."""
    referrer = request.headers.get("Referer", "")
    is_own = url_has_allowed_host_and_scheme(referrer, request.get_host())
    return _redirect_with_ticket(referrer if is_own else request.build_absolute_uri(), "")


def _redirect_with_ticket(url: str, ticket: str) -> HttpResponse:
    parts = urlsplit(url)
    path, query = escape_leading_slashes(parts.path), QueryDict(parts.query, mutable=True)
    query.setlist(TICKET, [ticket] if ticket else [])
    return HttpResponseRedirect(f"{path}?{query.urlencode()}".removesuffix("?"), status=HTTPStatus.SEE_OTHER)
