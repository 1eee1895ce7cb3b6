"""Shapes: the TypedDicts that name the members of a JSON object in an answer.

    peers: list[Shaped[PeerEntry]] = Field(alias="Peers")

mypy and the OpenAPI document see the shape. Pydantic sees any object and passes it on as it is: a signed document must
keep every member, and a site of another release may send more of them or fewer.
"""

from dataclasses import dataclass
from types import NoneType, UnionType
from typing import Annotated, Any, Final, TypeVar, Union, get_args, get_origin, is_typeddict

from pydantic import BaseModel
from pydantic.json_schema import GenerateJsonSchema, JsonSchemaValue
from pydantic_core import core_schema

# The member of a schema that has the dotted path of a shape. The OpenAPI document gets a reference in its place.
SHAPE: Final = "x-shape"
_PLAIN: Final = {str: "string", int: "integer", float: "number", bool: "boolean", NoneType: "null"}
_Shape = TypeVar("_Shape")


@dataclass(frozen=True, slots=True)
class SchemaOnly:
    """Marks a JSON object that is only described, and never checked: by `model`, or else by the annotated type."""

    model: type[BaseModel] | None = None

    def __get_pydantic_core_schema__(self, source: object, handler: object) -> core_schema.CoreSchema:
        keys, values = core_schema.str_schema(), core_schema.any_schema()
        return core_schema.dict_schema(keys, values, metadata={SHAPE: self.model or source})


Shaped = Annotated[_Shape, SchemaOnly()]


class ShapeSchemaGenerator(GenerateJsonSchema):
    """Makes JSON schemas in which each `Shaped` member names its shape."""

    def dict_schema(self, schema: core_schema.DictSchema) -> JsonSchemaValue:
        """Return the schema of a JSON object."""
        shape = schema.get("metadata", {}).get(SHAPE)
        return super().dict_schema(schema) if shape is None else build_annotation_schema(shape)


def build_annotation_schema(annotation: Any) -> JsonSchemaValue:
    """Return the JSON schema of an annotation of plain types, lists, maps and shapes."""
    origin, arguments = get_origin(annotation), get_args(annotation)
    if origin in (Union, UnionType):
        return {"anyOf": [build_annotation_schema(argument) for argument in arguments]}
    if origin is list:
        return {"type": "array", "items": build_annotation_schema(arguments[0])}
    if origin is dict:
        return {"type": "object", "additionalProperties": build_annotation_schema(arguments[1]) or True}
    if annotation in (Any, object):
        return {}
    if annotation in _PLAIN:
        return {"type": _PLAIN[annotation]}
    if is_typeddict(annotation) or issubclass(annotation, BaseModel):
        return {"type": "object", SHAPE: f"{annotation.__module__}.{annotation.__name__}"}
    raise TypeError(f"{annotation} has no JSON schema")
