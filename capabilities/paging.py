"""Pages of long lists. Two queries read a page: the first its keys, from an index alone, the second its rows.

With a plain `OFFSET`, a database reads and joins every row before the page. That is slow here, because the rows hold
long documents.
"""

from typing import TYPE_CHECKING, Any

from django.core.paginator import Page, Paginator
from django.db.models import F, QuerySet
from django.db.models.sql.where import WhereNode

if TYPE_CHECKING:
    Rows = Paginator[Any]
else:
    Rows = Paginator


def load_page_rows(rows: QuerySet[Any], start: int, stop: int, **annotations: F) -> list[Any]:
    """Return the rows from `start` up to `stop` in the order of `rows`, in two queries.

    Only the second query has the `annotations`, so their joins do not slow the search for the keys.
    """
    keys = list(rows.values_list("pk", flat=True)[start:stop])
    unfiltered = rows.order_by()
    # The keys are enough. With the other conditions, databases choose slower query plans.
    unfiltered.query.where = WhereNode()
    rows_by_key = {row.pk: row for row in unfiltered.filter(pk__in=keys).annotate(**annotations)}
    return [rows_by_key[key] for key in keys if key in rows_by_key]


def prefix_related_fields(relation: str, fields: tuple[str, ...]) -> tuple[str, ...]:
    """Return the query names of `fields` on the related row `relation`."""
    return tuple(f"{relation}__{field}" for field in fields)


class KeyPaginator(Rows):
    """Django's paginator, with pages that `load_page_rows` reads."""

    def page(self, number: int | str) -> Page[Any]:
        """Return the page with this number. Raises InvalidPage."""
        number = self.validate_number(number)
        start = (number - 1) * self.per_page
        stop = start + self.per_page
        if stop + self.orphans >= self.count:
            stop = self.count
        return Page(load_page_rows(self.object_list, start, stop), number, self)  # type: ignore[arg-type]
