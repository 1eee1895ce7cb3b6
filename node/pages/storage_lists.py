"""Lists of what is stored on nodes: searches, sorts and pages volumes or images for their pages."""

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Any

from django.core.paginator import Page, Paginator
from django.db.models import F, Q, QuerySet

PAGE_ROWS = 50
# No field is longer than this, and databases refuse patterns of about 50 kB.
SEARCH_MAX = 255


@dataclass(frozen=True, slots=True)
class StoredPage:
    """One page of a list, with its search text and sort order."""

    page: Page[Any]
    search: str
    sort: str


def paginate_stored_rows(
    rows: QuerySet[Any],
    params: Mapping[str, str],
    *,
    fields: Collection[str],
    sorts: Mapping[str, str],
    default_sort: str,
) -> StoredPage:
    """Return the page that the parameters in `params` describe: q, sort, page.

    `fields` are searched. `sorts` maps the names of sort orders to fields, and `default_sort` is the default order.
    """
    search = params.get("q", "").strip()[:SEARCH_MAX]
    sort = params.get("sort", "")
    if sort.removeprefix("-") not in sorts:
        sort = default_sort
    if search:
        condition = Q()
        for field in fields:
            condition |= Q(**{f"{field}__icontains": search})
        rows = rows.filter(condition)
    by = F(sorts[sort.removeprefix("-")])
    order = by.desc(nulls_last=True) if sort.startswith("-") else by.asc(nulls_first=True)
    return StoredPage(
        Paginator(rows.order_by(order, "pk"), PAGE_ROWS).get_page(params.get("page", "1")), search, sort
    )
