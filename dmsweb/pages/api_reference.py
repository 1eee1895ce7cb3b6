"""Serves the OpenAPI document, and the page that shows it."""

import json
from typing import Any

from django.conf import settings
from django.http import HttpRequest, HttpResponse
from drf_spectacular.generators import SchemaGenerator
from drf_spectacular.views import SpectacularSwaggerSplitView
from pydantic.json_schema import JsonSchemaValue
from rest_framework.request import Request

from capabilities.rules.product import ROOT

DOCUMENT = ROOT / "docs" / "openapi.json"
# Swagger's viewer needs inline styles and icons from data URLs. Scripts must still come from this site.
VIEWER_POLICY = (
    "default-src 'self'; script-src 'self'; style-src 'self' 'unsafe-inline'; img-src 'self' data:; "
    "object-src 'none'; base-uri 'none'; frame-ancestors 'none'; form-action 'self'"
)


class StoredDocument(SchemaGenerator):
    """Reads the document that comes with the package. Making it takes five seconds of processor time."""

    def get_schema(self, request: Request | None = None, public: bool = False) -> JsonSchemaValue:
        """Return the document with the name of this site's session cookie, which contains its port."""
        document: JsonSchemaValue = json.loads(DOCUMENT.read_text(encoding="utf-8"))
        document["components"]["securitySchemes"]["cookieAuth"]["name"] = settings.SESSION_COOKIE_NAME
        return document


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
