"""Cells that the main lists share."""

from collections.abc import Iterable

from django.contrib.admin.utils import quote
from django.db.models import Model
from django.urls import reverse
from django.utils.html import format_html, format_html_join
from django.utils.safestring import SafeString

from capabilities.models import Identity
from deployments.ensemble.job_defaults import SINGLE_JOB_NAME
from deployments.models import Allocation, Deployment
from node.models import Node
from node.pages.rules.formats import shorten_id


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


def format_allocation_name(allocation: Allocation) -> str:
    """Return the name of a service or task. All single jobs share one name, so they take their deployment's."""
    return allocation.deployment.name if allocation.name == SINGLE_JOB_NAME else allocation.name


def format_allocation_title(allocation: Allocation) -> str:
    """Return a name that needs no context, such as `web of shop`."""
    name, deployment_name = format_allocation_name(allocation), allocation.deployment.name
    return name if name == deployment_name else f"{name} of {deployment_name}"
