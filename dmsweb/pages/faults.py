"""The pages for an internal error, and for a database that is busy or away."""

import secrets
import sys

from django.http import HttpRequest, HttpResponse, HttpResponseServerError
from django.template.loader import render_to_string

from capabilities.rules.database_faults import find_database_refusal
from capabilities.rules.refusal import Refusal
from dmsweb.api.problems import build_problem_response


def internal_error(request: HttpRequest) -> HttpResponse:
    """Answer with a page that needs no database, and that has its style in itself if the static files are missing."""
    try:
        # Django calls this while it handles the exception, which may also come from a middleware.
        if refusal := find_database_refusal(sys.exception()):
            return _build_unavailable_response(request, refusal)
        return HttpResponseServerError(render_to_string("pages/failed.html"))
    except ValueError:  # raised for a file that the manifest of static files lacks
        nonce = secrets.token_urlsafe()
        response = HttpResponseServerError(render_to_string("500.html", {"nonce": nonce}))
        response.style_nonce = nonce  # type: ignore[attr-defined]  # see the middleware of the security policy
        return response


def _build_unavailable_response(request: HttpRequest, refusal: Refusal) -> HttpResponse:
    response: HttpResponse
    if request.accepts("text/html") and not request.path.startswith("/api/"):
        page = render_to_string("pages/unavailable.html", {"refusal": refusal})
        response = HttpResponse(page, status=refusal.status)
    else:
        response = build_problem_response(refusal)
    response["Retry-After"] = str(refusal.members["retry_after_s"])
    return response
