"""The page for an internal error."""

from __future__ import annotations

from django.http import HttpRequest, HttpResponse, HttpResponseServerError
from django.template.loader import render_to_string
from django.views import defaults


def internal_error(request: HttpRequest) -> HttpResponse:
    """Answer with a page that needs no database, and with a plain one if the static files are missing."""
    try:
        return HttpResponseServerError(render_to_string("pages/failed.html"))
    except ValueError:  # raised for a file that the manifest of static files lacks
        return defaults.server_error(request)
