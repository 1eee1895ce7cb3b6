"""Fields and serializers that several REST resources share, and their shapes in the OpenAPI document.

A serializer names the types of its JSON columns in `shapes`, and puts `@shaped` on each method that returns a shape.
"""

from collections.abc import Callable, Sequence
from inspect import getdoc
from typing import Any, Final, get_type_hints

from django.db.models import Model
from drf_spectacular.utils import extend_schema_field
from rest_framework import serializers, viewsets

from capabilities.choice_field import OpenChoiceField
from capabilities.rules.refusal import Refusal
from node.actors.rules.message import Message
from node.actors.rules.shapes import build_annotation_schema
from node.pages.rules.states import get_state_label

# An id, a name or `owner/name`.
NAME_LOOKUP: Final = "[^/]+(?:/[^/]+)*"
STATE_HELP: Final = (
    "The word that pages show, such as Waiting. It is for people, and a release may change it."
)


class OpenChoicesSerializer[Row: Model](serializers.ModelSerializer[Row]):
    """A model serializer that presents each `OpenChoiceField` as plain text, where DRF would declare an enum."""

    def build_standard_field(self, field_name: str, model_field: Any) -> Any:
        """Return the class and the arguments of the serializer field for a column."""
        if isinstance(model_field, OpenChoiceField):
            model_field = model_field.copy_without_choices()
        return super().build_standard_field(field_name, model_field)


class StateField(serializers.CharField):
    """The word that pages show for the stored state in `source`."""

    def __init__(self, source: str | None = None) -> None:
        super().__init__(read_only=True, help_text=STATE_HELP)
        self.source = source

    def to_representation(self, value: str) -> str:
        """Return the word."""
        return get_state_label(value)


def select_fields[Row: Model](serializer: serializers.Serializer[Row], names: str) -> None:
    """Keep only the fields with these names, which commas separate. The others then cost no queries."""
    wanted = {name.strip() for name in names.split(",")}
    if unknown := wanted - set(serializer.fields):
        detail = f"fields: there is no field {min(unknown)[:60]!r}"
        raise Refusal(
            "invalid_request", detail, status=400, hint=f"choose from {', '.join(serializer.fields)}"
        )
    for name in set(serializer.fields) - wanted:
        del serializer.fields[name]


class MessageViewSet[Row: Model](viewsets.ReadOnlyModelViewSet[Row]):
    """A resource whose serializer reads the messages of its behaviors, so it cannot show more than those."""

    def build_messages(self, rows: list[Row]) -> Sequence[Message]:
        """Return a message for each row, with a constant number of queries."""
        raise NotImplementedError

    def get_serializer(self, *args: Any, **kwargs: Any) -> serializers.BaseSerializer[Any]:
        """Return the serializer for the messages of a page or of one row."""
        if not args:
            return super().get_serializer(**kwargs)
        if kwargs.get("many"):
            return super().get_serializer(self.build_messages(list(args[0])), **kwargs)
        return super().get_serializer(self.build_messages([args[0]])[0], **kwargs)


def schema_from_return_type[Method: Callable[..., object]](method: Method) -> Method:
    """Describe the member of a `SerializerMethodField` by the return type and the docstring of its method."""
    schema = build_annotation_schema(get_type_hints(method)["return"]) | {"description": getdoc(method)}
    return extend_schema_field(schema)(method)
