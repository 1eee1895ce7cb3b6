"""Cells that the main lists share, and the base class that loads their data for a whole page at once."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any, Generic, TypeVar

from django.contrib.admin.utils import quote
from django.db.models import Model
from django.http import HttpRequest
from django.urls import reverse
from django.utils.html import format_html, format_html_join
from django.utils.safestring import SafeString

from capabilities.admin import ReadOnlyAdmin
from capabilities.models import Identity
from deployments.models import Deployment
from node.models import Node
from node.pages.rules.formats import shorten_id

Details = TypeVar("Details")


class DetailedAdmin(ReadOnlyAdmin, Generic[Details]):
    """A list whose columns need data that no foreign key leads to, so `list_select_related` cannot load it."""

    def get_fields(self, request: HttpRequest, obj: Any = None) -> list[Any]:
        """Begin the page of a row with the computed fields, which Django puts last."""
        return sorted(super().get_fields(request, obj), key=lambda name: name not in self.readonly_fields)

    def load_details(self, rows: Sequence[Any]) -> list[Details]:
        """Return the details of each row, with a fixed number of queries."""
        raise NotImplementedError

    def prepare_rows(self, rows: Sequence[Model]) -> None:
        """Cache the details on the rows, because all requests share the admin object."""
        for row, details in zip(rows, self.load_details(rows), strict=True):
            vars(row)["admin_details"] = details

    def get_details(self, row: Model) -> Details:
        """Return the details of a row. Outside a list, the first call loads them."""
        if "admin_details" not in vars(row):
            self.prepare_rows([row])
        details: Details = vars(row)["admin_details"]
        return details


def render_link(url: str, text: object) -> SafeString:
    """Draw a link."""
    return format_html('<a href="{}">{}</a>', url, text)


def render_links(links: Iterable[tuple[str, object]]) -> SafeString:
    """Draw pairs of address and text as links in a row."""
    return format_html(
        '<div class="panel-links">{}</div>', format_html_join(" ", '<a href="{}">{}</a>', links)
    )


def render_with_note(content: str, note: str) -> SafeString:
    """Draw the content of a cell above a line of small print."""
    return format_html('<div>{}<div class="small text-secondary">{}</div></div>', content, note)


def render_row_link(row: Model, text: str) -> SafeString:
    """Draw a link to the admin page of a row."""
    route = f"admin:{row._meta.app_label}_{row._meta.model_name}_change"
    return render_link(reverse(route, args=[quote(row.pk)]), text)


def render_deployment_link(deployment: Deployment) -> SafeString:
    """Draw a link to a deployment's page in the dashboard."""
    return render_link(reverse("deployment", args=[deployment.pk]), deployment.name)


def format_identity_name(identity: Identity) -> str:
    """Return the name of an identity, or else its shortened DID."""
    return shorten_id(identity.did) if identity.name in ("", identity.did) else identity.name


def render_identity_link(identity: Identity) -> SafeString:
    """Draw a link to an identity, whose page leads to its allocations, ports and tokens."""
    return render_row_link(identity, format_identity_name(identity))


def render_node_link(node: Node) -> SafeString:
    """Draw a link to a node. Those of other sites have no admin page, so they lead to the pool."""
    if node.site:
        return format_html('<a class="other-site" href="{}">{}</a>', reverse("nodes"), node.name)
    return render_row_link(node, node.name)
