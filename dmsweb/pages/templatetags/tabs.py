"""Template tags for the pages of one deployment, which have its `head`."""

from django import template

from deployments.models import Allocation
from deployments.pages.tabs.header import DeploymentHeader
from dmsweb.addresses.rules.hosts import find_service_host, split_host_header
from node.site.selectors import get_apps_domain

register = template.Library()


@register.simple_tag(takes_context=True)
def address(context: template.Context, route: str, *more: object) -> str:
    """Return the address of one of the deployment's pages, with its name."""
    head: DeploymentHeader = context["head"]
    return head.addresses.reverse_route(route, *more)


@register.simple_tag(takes_context=True)
def files_address(context: template.Context, allocation: Allocation) -> str:
    """Return the address of an allocation's files, or of its results once it has ended."""
    head: DeploymentHeader = context["head"]
    return head.build_files_url(allocation)


@register.simple_tag
def web_host(head: DeploymentHeader) -> str:
    """Return the host to which Open leads; empty if there is none for somebody who reaches the site as they do."""
    if (web_address := head.web_address) is None:
        return ""
    request_host = head.request.get_host()
    if web_address.domain:
        return f"{web_address.domain}{split_host_header(request_host)[1]}"
    return find_service_host(request_host, web_address.name, get_apps_domain()) or ""
