"""The page for an internal error."""

from __future__ import annotations

import secrets

from django.http import HttpRequest, HttpResponse, HttpResponseServerError
from django.template.loader import render_to_string


def internal_error(request: HttpRequest) -> HttpResponse:
    """Answer with a page that needs no database, and that has its style in itself if the static files are missing."""
    try:
        return HttpResponseServerError(render_to_string("pages/failed.html"))
    except ValueError:  # raised for a file that the manifest of static files lacks
        nonce = secrets.token_urlsafe()
        response = HttpResponseServerError(render_to_string("500.html", {"nonce": nonce}))
        response.style_nonce = nonce  # type: ignore[attr-defined]  # see the middleware of the security policy
        return response
