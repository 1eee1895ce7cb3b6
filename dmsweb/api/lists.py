"""Lists of the REST API: filters, `?search=`, `?ordering=` and pages."""

from collections.abc import Iterator
from datetime import datetime
from functools import reduce
from operator import or_
from typing import Any, ClassVar

from django import forms
from django.db.models import AutoField, DateTimeField, IntegerField, PositiveIntegerField, Q, QuerySet
from django.utils import timezone
from django_filters import CharFilter, IsoDateTimeFilter, NumberFilter
from django_filters.rest_framework import DjangoFilterBackend, FilterSet
from rest_framework.exceptions import ValidationError
from rest_framework.filters import OrderingFilter, SearchFilter
from rest_framework.pagination import LimitOffsetPagination
from rest_framework.request import Request
from rest_framework.response import Response

from capabilities.choice_field import OpenChoiceField
from capabilities.paging import load_page_rows
from capabilities.rules.refusal import Reason, Refusal
from capabilities.rules.times import parse_time_or_span
from deployments.models import Allocation
from deployments.selectors import build_instances_filter
from node.actors.rules.parsing import INTEGER_MAX


def _build_refusal(reasons: tuple[Reason, ...]) -> Refusal:
    return Refusal(
        "invalid_request",
        "; ".join(reason.message for reason in reasons),
        hint="; ".join(reason.hint for reason in reasons if reason.hint),
        reasons=reasons,
    )


class TimeField(forms.DateTimeField):
    """A time in the formats of all commands: 10m, 2026-01-31, 2026-01-31T12:00Z."""

    def to_python(self, value: Any) -> datetime | None:
        """Return the moment; raise ValidationError if the text is not a time."""
        if not value:
            return None
        try:
            return parse_time_or_span("time", str(value), timezone.now())
        except Refusal as refusal:
            raise forms.ValidationError(f"not a time: write {refusal.hint}") from None


class TimeFilter(IsoDateTimeFilter):  # type: ignore[misc]
    """A filter that compares with a `TimeField`."""

    field_class = TimeField


class IntegerFilter(NumberFilter):  # type: ignore[misc]
    """A filter for whole numbers that a database can hold."""

    field_class = forms.IntegerField

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, min_value=-INTEGER_MAX, max_value=INTEGER_MAX, **kwargs)


class AllocationFilter(CharFilter):  # type: ignore[misc]
    """A filter for the rows of an allocation, whichever of its instances they belong to."""

    def filter(self, qs: QuerySet[Any], value: str) -> QuerySet[Any]:
        """Return the rows of the allocation with this id, or of one instance."""
        if not value:
            return qs
        keys = Allocation.objects.filter(build_instances_filter(value)).values_list("pk", flat=True)
        return qs.filter(**{f"{self.field_name}__in": [value, *keys]})


class Filters(FilterSet):  # type: ignore[misc]
    """The filters of a view that declares only field names."""

    FILTER_DEFAULTS: ClassVar = {
        **FilterSet.FILTER_DEFAULTS,
        DateTimeField: {"filter_class": TimeFilter},
        **{kind: {"filter_class": IntegerFilter} for kind in (AutoField, IntegerField, PositiveIntegerField)},
    }

    @classmethod
    def filter_for_lookup(cls, field: Any, lookup_type: str) -> Any:
        """Compare a relation with a plain key. The library's choice of rows would name those of other people, too."""
        if field.attname == "allocation_id" and lookup_type == "exact":
            return AllocationFilter, {}
        if isinstance(field, OpenChoiceField):
            field = field.copy_without_choices()
        return super().filter_for_lookup(field.target_field if field.is_relation else field, lookup_type)


class CheckedFilters(DjangoFilterBackend):  # type: ignore[misc]
    """Filters by the declared fields. The refusal of an impossible value lists the possible ones."""

    filterset_base = Filters
    _classes: ClassVar[dict[tuple[type, str], type[FilterSet] | None]] = {}

    def get_filterset_class(self, view: Any, queryset: QuerySet[Any] | None = None) -> type[FilterSet] | None:
        """Return the filters of the view's action. The library would build their class for each request."""
        if queryset is None:
            return getattr(view, "filterset_class", None)
        key = (type(view), repr(getattr(view, "filterset_fields", None)))
        if key not in self._classes:
            self._classes[key] = super().get_filterset_class(view, queryset)
        return self._classes[key]

    def filter_queryset(self, request: Request, queryset: QuerySet[Any], view: Any) -> QuerySet[Any]:
        """Return the matching rows. Raises Refusal."""
        # The library makes a form for each request, which takes longer than most queries.
        unfiltered = {"limit", "offset", "ordering", "search"}.issuperset(request.query_params)
        filters = None if unfiltered else self.get_filterset(request, queryset, view)
        if filters is None:
            return queryset
        if not filters.is_valid():
            raise _build_refusal(tuple(_list_filter_errors(filters)))
        rows: QuerySet[Any] = filters.qs
        return rows


def _list_filter_errors(filters: FilterSet) -> Iterator[Reason]:
    for name, messages in filters.form.errors.items():
        submitted = str(filters.data.get(name, ""))[:80]
        choices = [str(value) for value, _ in getattr(filters.form.fields[name], "choices", ()) if value]
        if choices:
            yield Reason(
                "filter", f"{name} cannot be {submitted!r}", name, hint=f"one of: {', '.join(choices)}"
            )
        else:
            yield Reason("filter", f"{name} {submitted!r}: {' '.join(map(str, messages))}", name)


class CheckedOrder(OrderingFilter):
    """Sorts by `?ordering=`. The refusal of an unknown field lists the known ones."""

    def remove_invalid_fields(self, queryset: Any, fields: Any, view: Any, request: Request) -> list[str]:
        """Return the fields to sort by. Raises Refusal."""
        valid: list[str] = super().remove_invalid_fields(queryset, fields, view, request)
        wrong = [str(field)[:80] for field in fields if field not in valid]
        if wrong:
            sortable = [name for name, _ in self.get_valid_fields(queryset, view, {"request": request})]
            message = f"this list cannot be sorted by {', '.join(wrong)}"
            raise _build_refusal(
                (Reason("ordering", message, "ordering", hint=f"one of: {', '.join(sortable)}"),)
            )
        return valid


SEARCH_MAX = 255


class BoundedSearch(SearchFilter):
    """Searches for words. Texts longer than any field are refused, because databases fail on such patterns."""

    def get_search_terms(self, request: Request) -> Any:
        """Return the words of the search."""
        if len(request.query_params.get(self.search_param, "")) > SEARCH_MAX:
            raise ValidationError({self.search_param: f"at most {SEARCH_MAX} characters"})
        return super().get_search_terms(request)

    def filter_queryset(self, request: Request, queryset: QuerySet[Any], view: Any) -> QuerySet[Any]:
        """Return the rows that have each word in one of the fields, or match the view's own `search_also(word)`."""
        also = getattr(view, "search_also", None)
        if also is None:
            rows: QuerySet[Any] = super().filter_queryset(request, queryset, view)
            return rows
        fields = self.get_search_fields(view, request) or ()
        lookups = [self.construct_search(str(field), queryset) for field in fields]
        for word in self.get_search_terms(request):
            queryset = queryset.filter(reduce(or_, (Q(**{lookup: word}) for lookup in lookups), also(word)))
        return queryset


class Page(LimitOffsetPagination):
    """`?limit=` (at most 1000) and `?offset=`."""

    default_limit = 50
    max_limit = 1000

    def paginate_queryset(self, queryset: Any, request: Request, view: Any = None) -> list[Any] | None:
        """Return the rows of the requested page. A view's own list gets its `page_annotations`."""
        limit = self.get_limit(request)
        if limit is None or not isinstance(queryset, QuerySet):
            return super().paginate_queryset(queryset, request, view)
        self.request, self.limit = request, limit
        self.count, self.offset = self.get_count(queryset), self.get_offset(request)
        if self.offset >= self.count:
            return []
        annotations = getattr(view, "page_annotations", {}) if getattr(view, "action", "") == "list" else {}
        return load_page_rows(queryset, self.offset, self.offset + limit, **annotations)

    def get_paginated_response(self, data: Any) -> Response:
        """Return one page as `items`, `total` and `next`."""
        return Response({"items": data, "total": self.count, "next": self.get_next_link()})

    def get_paginated_response_schema(self, schema: dict[str, Any]) -> dict[str, Any]:
        """Return the OpenAPI schema of a page."""
        return {
            "type": "object",
            "required": ["items", "total", "next"],
            "properties": {
                "items": schema,
                "total": {"type": "integer"},
                "next": {"type": ["string", "null"], "format": "uri"},
            },
        }
