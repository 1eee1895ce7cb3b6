"""Tells the OpenAPI document the shapes of the members of REST resources.

A serializer names the types of its JSON columns in `shapes`, and puts `@shaped` on each method that returns a shape.
"""

from collections.abc import Callable
from inspect import getdoc
from typing import get_type_hints

from drf_spectacular.utils import extend_schema_field

from node.actors.rules.shapes import build_annotation_schema


def schema_from_return_type[Method: Callable[..., object]](method: Method) -> Method:
    """Describe the member of a `SerializerMethodField` by the return type and the docstring of its method."""
    schema = build_annotation_schema(get_type_hints(method)["return"]) | {"description": getdoc(method)}
    return extend_schema_field(schema)(method)
