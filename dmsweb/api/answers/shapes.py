"""Puts the shapes of answers into the OpenAPI document, each once under its name."""

from collections.abc import Iterator
from copy import deepcopy
from inspect import cleandoc
from typing import Any, Final, NotRequired, Required, get_origin, get_type_hints

from django.utils.module_loading import import_string
from drf_spectacular.extensions import OpenApiSerializerFieldExtension
from pydantic import BaseModel
from pydantic.json_schema import JsonSchemaValue, models_json_schema

from node.actors.dispatch import get_behavior
from node.actors.rules.shapes import SHAPE, ShapeSchemaGenerator, build_annotation_schema

SCHEMAS: Final = "#/components/schemas/"
# The member of a schema that has the paths of the behaviors whose responses make the `result` of a REST verb.
RESULT_OF: Final = "x-result-of"
SNAKE: Final = "InSnakeCase"


class JsonColumn(OpenApiSerializerFieldExtension):  # type: ignore[no-untyped-call]
    """Describes a JSON column by the `shapes` of its serializer."""

    target_class = "rest_framework.fields.JSONField"

    def map_serializer_field(self, auto_schema: object, direction: object) -> JsonSchemaValue:
        """Return the schema of the column; without a shape, that of any value."""
        return build_annotation_schema(
            getattr(self.target.parent, "shapes", {}).get(self.target.field_name, object)
        )


def add_results(result: JsonSchemaValue, **kwargs: Any) -> JsonSchemaValue:
    """Describe the `result` of each REST verb: the responses of its behaviors, under their names in Python."""
    marked = [
        (marked_schema, marked_schema.pop(RESULT_OF)) for marked_schema in _list_marked(result, RESULT_OF)
    ]
    responses = dict.fromkeys(get_behavior(path).response for _, paths in marked for path in paths)
    references, definitions = models_json_schema(
        [(response, "serialization") for response in responses],
        by_alias=False,
        ref_template=f"{SCHEMAS}{{model}}{SNAKE}",
        schema_generator=ShapeSchemaGenerator,
    )
    for name, schema in definitions["$defs"].items():
        # A verb joins the responses of all behaviors that it has invoked, and may have invoked none.
        loose = {key: value for key, value in schema.items() if key != "required" and value is not False}
        result["components"]["schemas"][f"{name}{SNAKE}"] = loose
    for schema, paths in marked:
        kinds = dict.fromkeys(get_behavior(path).response for path in paths)
        schema["anyOf"] = [references[kind, "serialization"] for kind in kinds]
    return result


def add_shapes(result: JsonSchemaValue, **kwargs: Any) -> JsonSchemaValue:
    """Add each shape that the document names to its schemas, and refer to it there."""
    result = deepcopy(result)  # it has parts of the views' declarations, which the next document needs again
    schemas = result["components"]["schemas"]
    names: dict[str, str] = {}
    pending = list(_list_marked(result, SHAPE))
    for schema in pending:
        if not (path := schema.pop(SHAPE, "")):  # operations share some of their schemas
            continue
        if path not in names:
            names[path], added = _define_shape(import_string(path), schemas)
            schemas |= added
            pending += _list_marked(added, SHAPE)
        reference = {"$ref": f"{SCHEMAS}{names[path]}"}
        schema |= {"anyOf": [reference, {"type": "null"}]} if "null" in schema.pop("type") else reference
    return result


def _define_shape(shape: Any, existing: JsonSchemaValue) -> tuple[str, JsonSchemaValue]:
    """Return the name of a shape and the schemas that define it. Its module precedes a name that may be taken."""
    prefix = shape.__module__.rpartition(".")[2].title().replace("_", "")
    if issubclass(shape, BaseModel):
        schema = shape.model_json_schema(mode="serialization", ref_template=f"{SCHEMAS}{prefix}{{model}}")
        parts = schema.pop("$defs", {}) | {shape.__name__: schema}
        name, added = f"{prefix}{shape.__name__}", {f"{prefix}{key}": part for key, part in parts.items()}
    else:
        name = f"{prefix}{shape.__name__}" if shape.__name__ in existing else shape.__name__
        added = {name: _build_typed_dict_schema(shape)}
    if duplicates := added.keys() & existing.keys():
        raise ValueError(f"two schemas are called {min(duplicates)}")
    return name, added


def _build_typed_dict_schema(shape: Any) -> JsonSchemaValue:
    """Return the schema of a TypedDict. Its `__required_keys__` miss the marks of annotations that are still text."""
    required = [
        name
        for name, hint in get_type_hints(shape, include_extras=True).items()
        if get_origin(hint) is Required
        or (get_origin(hint) is not NotRequired and name in shape.__required_keys__)
    ]
    return {
        "type": "object",
        **({"description": cleandoc(shape.__doc__)} if shape.__doc__ else {}),
        "properties": {name: build_annotation_schema(hint) for name, hint in get_type_hints(shape).items()},
        **({"required": required} if required else {}),
    }


def _list_marked(part: object, mark: str) -> Iterator[JsonSchemaValue]:
    """Yield each object in a part of the document that has the member `mark`."""
    if isinstance(part, dict):
        if mark in part:
            yield part
        part = list(part.values())
    for inner in part if isinstance(part, list) else ():
        yield from _list_marked(inner, mark)
