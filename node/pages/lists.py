"""Lists of the REST API: pages of the rows that belong to an object, and exports as JSON Lines or CSV."""

import json
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from django.db.models import QuerySet
from django.http import HttpResponse
from drf_spectacular.types import OpenApiTypes
from drf_spectacular.utils import OpenApiParameter, extend_schema
from rest_framework.decorators import action
from rest_framework.generics import GenericAPIView
from rest_framework.request import Request
from rest_framework.response import Response
from rest_framework.serializers import BaseSerializer

from capabilities.rules.refusal import Refusal
from node.pages.rules.spreadsheets import format_csv


def paginated_action(serializer: type[BaseSerializer[Any]]) -> Callable[[Any], Any]:
    """Declare a method as the action that answers with a page of the rows that belong to an object."""
    described = extend_schema(responses=serializer(many=True))
    return lambda method: described(action(detail=True, serializer_class=serializer)(method))


def build_paginated_response(view: GenericAPIView[Any], rows: QuerySet[Any]) -> Response:
    """Return one page of `rows`, in the form of the view's current action."""
    page = view.paginate_queryset(rows)
    return view.get_paginated_response(view.get_serializer(page, many=True).data)


ROWS_MAX = 50_000
TYPES = {"jsonl": "application/x-ndjson", "csv": "text/csv; charset=utf-8"}


def format_json_lines(rows: Iterable[Mapping[str, Any]]) -> str:
    """Return one JSON object a line."""
    return "".join(json.dumps(row, ensure_ascii=False, default=str) + "\n" for row in rows)


class ExportMixin:
    """Adds `export/?as=jsonl|csv` to a list: the filtered rows in their order, at most 50,000."""

    @extend_schema(
        parameters=[OpenApiParameter("as", enum=list(TYPES), description="jsonl (default) or csv.")],
        responses={(200, kind): OpenApiTypes.STR for kind in TYPES.values()},
        filters=True,
    )
    @action(detail=False, pagination_class=None)
    def export(self, request: Request) -> HttpResponse:
        """Return the filtered timeline as a file."""
        kind = request.query_params.get("as", "jsonl")
        if kind not in TYPES:
            raise Refusal("invalid_request", f"as: {kind[:20]!r} is no format", hint="jsonl or csv")
        view: Any = self
        rows = view.filter_queryset(view.get_queryset())[:ROWS_MAX]
        data = view.get_serializer(rows, many=True).data
        response = HttpResponse(
            format_json_lines(data) if kind == "jsonl" else format_csv(data), content_type=TYPES[kind]
        )
        response.headers["Content-Disposition"] = f'attachment; filename="events.{kind}"'
        return response
