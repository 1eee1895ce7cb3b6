"""Serves the OpenAPI document that comes with the package.

Making the document takes five seconds of processor time, so no request makes it. A test keeps the file current.
"""

from __future__ import annotations

import json
from typing import Final

from django.conf import settings
from drf_spectacular.generators import SchemaGenerator
from drf_spectacular.views import SpectacularAPIView
from pydantic.json_schema import JsonSchemaValue
from rest_framework.request import Request

DOCUMENT: Final = settings.BASE_DIR / "docs" / "openapi.json"


class StoredDocument(SchemaGenerator):
    """Reads the document instead of making it."""

    def get_schema(self, request: Request | None = None, public: bool = False) -> JsonSchemaValue:
        """Return the document with the name of this site's session cookie, which contains its port."""
        document: JsonSchemaValue = json.loads(DOCUMENT.read_text(encoding="utf-8"))
        document["components"]["securitySchemes"]["cookieAuth"]["name"] = settings.SESSION_COOKIE_NAME
        return document


document_view = SpectacularAPIView.as_view(generator_class=StoredDocument)
