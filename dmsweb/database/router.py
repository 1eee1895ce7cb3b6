"""The database router: a model may name its own database, which is used if it is configured."""

from typing import Any

from django.apps import apps
from django.conf import settings
from django.db.models import Model


def get_database_alias(model: type[Model] | None) -> str:
    """Return the alias of the database that holds the model's table."""
    alias = getattr(model, "database", "default")
    return alias if alias in settings.DATABASES else "default"


class NonceRouter:
    """Routes `SeenNonce` to the database `nonces`, which exists only with SQLite."""

    def db_for_read(self, model: type[Model], **hints: Any) -> str:
        """Return the alias of the database for `model`."""
        return get_database_alias(model)

    db_for_write = db_for_read

    def allow_migrate(self, db: str, app_label: str, model_name: str | None = None, **hints: Any) -> bool:
        """Allow each table only in its own database."""
        try:
            model = apps.get_model(app_label, model_name) if model_name else None
        except LookupError:
            model = None  # a later migration renames or deletes it
        return get_database_alias(model) == db
