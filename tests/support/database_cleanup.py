"""Empty the database after a test that commits.

Django's way costs a second a test: it truncates each table, and then writes all permissions and content types again.
Here these stay, and the other tables lose their rows in one transaction.
"""

from typing import TYPE_CHECKING

from django.db import connections, transaction

if TYPE_CHECKING:
    from django.test import TransactionTestCase

# Written by the code at the start of a site, and changed by no test.
KEPT = frozenset({"auth_permission", "django_content_type"})


def empty_databases(case: TransactionTestCase) -> None:
    """Delete the rows of the databases that a test may use. Takes the place of `_fixture_teardown`."""
    for name in case._databases_names(include_mirrors=False):
        connection = connections[name]
        tables = connection.introspection.django_table_names(only_existing=True, include_views=False)
        with transaction.atomic(using=name), connection.cursor() as cursor:
            for table in sorted(set(tables) - KEPT):
                cursor.execute(f"DELETE FROM {connection.ops.quote_name(table)}")
