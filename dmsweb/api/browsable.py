"""The browsable API: each answer as a page of the site, with links, filters, and a form for each verb.

DRF's own page needs inline scripts, and its forms list every row that a field could name. These forms come from the
types of requests alone, and `static/dms/api.js` sends them as JSON, as a program would.

DRF loads this module while it defines its views, so nothing here imports one.
"""

from collections.abc import Mapping
from http import HTTPStatus
from typing import Any

from django import forms
from django.conf import settings
from django.utils.cache import add_never_cache_headers
from django.utils.http import urlencode
from rest_framework.exceptions import NotAcceptable
from rest_framework.metadata import SimpleMetadata
from rest_framework.negotiation import DefaultContentNegotiation
from rest_framework.renderers import BrowsableAPIRenderer, JSONRenderer
from rest_framework.request import Request

from dmsweb.api.lists import CheckedFilters
from dmsweb.api.topics import OTHER, TOPICS, get_api_topic
from node.pages.api_forms import ApiForm, build_api_url


class Negotiation(DefaultContentNegotiation):
    """Pages are for browsers. Everybody else gets JSON, or the file or text that the operation has."""

    def select_renderer(self, request: Request, renderers: Any, format_suffix: str | None = None) -> Any:
        """Return the renderer and its media type."""
        accepted = request.headers.get("Accept", "")
        # Java's HttpURLConnection names HTML first unless its program says otherwise.
        program = "Authorization" in request.headers or request.headers.get("User-Agent", "").startswith(
            "Java/"
        )
        if program and "*/*" in accepted and "format" not in request.query_params:
            renderers = [renderer for renderer in renderers if not isinstance(renderer, BrowsableAPIRenderer)]
        try:
            return super().select_renderer(request, renderers, format_suffix)
        except NotAcceptable:
            return renderers[0], renderers[0].media_type


def _list_offers(view: Any, request: Request) -> list[ApiForm]:
    """Return what a person may send to a view that has `list_api_forms`."""
    return (
        list(view.list_api_forms(request))
        if hasattr(view, "list_api_forms") and request.user.is_authenticated
        else []
    )


class Metadata(SimpleMetadata):
    """The answer to OPTIONS. Its `actions` has the JSON Schema of each method that the caller may use here."""

    def determine_metadata(self, request: Request, view: Any) -> dict[str, Any]:
        """Describe the address."""
        actions = {
            offer.method: offer.body.model_json_schema()
            for offer in _list_offers(view, request)
            if not offer.address
        }
        return {**super().determine_metadata(request, view), **({"actions": actions} if actions else {})}

    def determine_actions(self, request: Request, view: Any) -> dict[str, Any]:
        """Return nothing: serializers describe only answers here."""
        return {}


class Pages(BrowsableAPIRenderer):
    """Shows an answer in the site's layout."""

    template = "pages/api.html"

    def get_context(
        self, data: Any, accepted_media_type: str | None, renderer_context: Any
    ) -> dict[str, Any]:
        """Return the values of the page."""
        view, request, response = (renderer_context[name] for name in ("view", "request", "response"))
        headers = {name: response[name] for name in ("Allow", "Location", "Retry-After") if name in response}
        headers["Content-Type"] = response.content_type or JSONRenderer.media_type
        # A problem document has set its own type.
        response["Content-Type"] = "text/html; charset=utf-8"
        add_never_cache_headers(response)
        read = request.method == "GET" and not response.exception
        # Forms belong to a row that exists, and to addresses that take no GET.
        usable = read or response.status_code == HTTPStatus.METHOD_NOT_ALLOWED
        listing = getattr(view, "action", "") == "list"
        listing &= read or response.status_code == HTTPStatus.BAD_REQUEST
        return {
            "name": self.get_name(view),
            "description": view.get_view_description() if read else "",
            "breadcrumbs": self.get_breadcrumbs(request),
            "login": f"{settings.LOGIN_URL}?{urlencode({'next': request.get_full_path()})}",
            "status": HTTPStatus(response.status_code),
            "headers": headers,
            "content": "" if data is None else self.get_content(JSONRenderer(), data, None, renderer_context),
            "offers": _list_offers(view, request) if usable else [],
            "filters": _build_filter_form(view, request) if listing else None,
            "links": _build_links(view, request, data) if read else {},
            "next": data.get("next") if read and "total" in data else None,
        }


def _build_links(view: Any, request: Request, data: Mapping[str, Any]) -> dict[str, dict[str, str]]:
    """Return where an answer leads, under headings: resources, behaviors, the rows of a list, or the parts of a row."""
    if hasattr(view, "api_root_dict"):
        return _group_by_topic(data)
    if "behaviors" in data:
        paths = (
            behavior["path"]
            for behavior in data["behaviors"]
            if behavior["allowed"] and "{" not in behavior["path"]
        )
        return _group_by_topic({path: build_api_url(request, "behavior", path[1:]) for path in paths})
    if not hasattr(view, "get_extra_actions"):
        return {}
    key = view.kwargs.get(view.lookup_url_kwarg or view.lookup_field)
    links = {
        build_api_url(request, f"{view.basename}-{action.url_name}", *([key] if key else [])): action.url_path
        for action in view.get_extra_actions()
        if "get" in action.mapping and action.detail == view.detail and view.action in ("list", "retrieve")
    }
    rows = {}
    if view.action == "list" and hasattr(view, "retrieve"):
        lookup = view.lookup_url_kwarg or view.lookup_field
        key_field = view.queryset.model._meta.pk.name if lookup == "pk" else lookup
        for row in data["items"]:
            name = row.get("name") or ""
            label = (
                name
                if name == row[key_field]
                else f"{name} ({row[key_field]!s:.8})"
                if name
                else str(row[key_field])
            )
            rows[build_api_url(request, f"{view.basename}-detail", row[key_field])] = label
    return {heading: group for heading, group in (("More", links), ("Rows", rows)) if group}


def _group_by_topic(addresses: Mapping[str, str]) -> dict[str, dict[str, str]]:
    groups: dict[str, dict[str, str]] = {topic.name: {} for topic in (*TOPICS, OTHER)}
    for path, address in addresses.items():
        groups[get_api_topic(path).name][address] = path
    return {heading: links for heading, links in groups.items() if links}


def _build_filter_form(view: Any, request: Request) -> forms.Form:
    """Return the form of a list's search, order and filters. No field of it reads rows."""
    filters = CheckedFilters().get_filterset(request, view.get_queryset(), view)
    order = [(sign + name,) * 2 for name in getattr(view, "ordering_fields", ()) for sign in ("", "-")]
    form = forms.Form(initial=request.query_params.dict(), auto_id="filter-%s")
    form.fields = {
        "search": forms.CharField(required=False),
        "ordering": forms.ChoiceField(choices=[("", "usual"), *order], required=False),
        **(filters.form.fields if filters else {}),
    }
    for field in form.fields.values():
        field.widget.attrs["class"] = (
            "form-select" if isinstance(field.widget, forms.Select) else "form-control"
        )
    return form
