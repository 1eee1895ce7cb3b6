"""The admin panel's first page and its four main lists with their detail pages, which join rows of several packages."""

from dmsweb.pages.admin import allocations, nodes, ports, tokens  # noqa: F401 - they register their pages
