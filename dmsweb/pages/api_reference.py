"""The page that shows the OpenAPI document."""

from __future__ import annotations

from typing import Any

from django.http import HttpRequest, HttpResponse
from drf_spectacular.views import SpectacularSwaggerSplitView

# Swagger's viewer needs inline styles and icons from data URLs. Scripts must still come from this site.
VIEWER_POLICY = (
    "default-src 'self'; script-src 'self'; style-src 'self' 'unsafe-inline'; img-src 'self' data:; "
    "object-src 'none'; base-uri 'none'; frame-ancestors 'none'; form-action 'self'"
)


class DocsView(SpectacularSwaggerSplitView):
    """Swagger's viewer, from the files in the installed package."""

    schema = None
    template_name = "pages/api_reference.html"
    title = "API reference · dmsweb"

    def get(self, request: HttpRequest, *args: Any, **kwargs: Any) -> HttpResponse:
        """Return the page with `VIEWER_POLICY`, which allows more than that of other pages."""
        response: HttpResponse = super().get(request, *args, **kwargs)  # type: ignore[no-untyped-call]
        response.headers["Content-Security-Policy"] = VIEWER_POLICY
        return response
