"""A model field whose choices are not binding."""

from copy import copy
from typing import TYPE_CHECKING, Any, Self

from django.db import models

if TYPE_CHECKING:
    TextColumn = models.CharField[str, str]
else:
    TextColumn = models.CharField


class OpenChoiceField(TextColumn):
    """A text column whose choices list the values that this release knows. Other values are valid, too.

    Use it where sites of other releases supply the value, or where the API has released the field as plain text.
    """

    def copy_without_choices(self) -> Self:
        """Return this field as plain text."""
        field = copy(self)
        field.choices = None
        return field

    def validate(self, value: Any, model_instance: models.Model | None) -> None:
        """Check everything except that the value is one of the choices."""
        models.CharField.validate(self.copy_without_choices(), value, model_instance)
