"""Build the fragments of the JSON Schema with which the readers describe the members of an ensemble file."""

from typing import Any

Schema = dict[str, Any]

TEXT: Schema = {"type": "string", "minLength": 1}
ANY_TEXT: Schema = {"type": "string"}
COUNT: Schema = {"type": "integer", "minimum": 0}


def _build_description(description: str) -> Schema:
    return {"description": description} if description else {}


def build_text_schema(description: str, pattern: str = "") -> Schema:
    """Return the schema of a text that is not empty and matches `pattern` as a whole."""
    return TEXT | _build_description(description) | ({"pattern": f"^{pattern}$"} if pattern else {})


def build_array_schema(item_schema: Schema, description: str, **more: Any) -> Schema:
    """Return the schema of a list whose items match `item_schema`."""
    return {"type": "array", "items": item_schema} | _build_description(description) | more


def build_enum_schema(choices: tuple[str, ...], description: str, default: str = "") -> Schema:
    """Return the schema of a text that is one of `choices`."""
    return {"enum": list(choices), "description": description} | ({"default": default} if default else {})


def build_object_schema(properties: Schema, description: str, *required: str) -> Schema:
    """Return the schema of a map with the members of `properties`."""
    schema: Schema = {"type": "object", **_build_description(description), "properties": properties}
    return schema | ({"required": list(required)} if required else {})


def build_map_schema(item_schema: Schema, description: str, pattern: str = "") -> Schema:
    """Return the schema of a map of names to `item_schema`; with a `pattern` of names it holds at least one."""
    names: Schema = {"minProperties": 1, "propertyNames": {"pattern": f"^{pattern}$"}} if pattern else {}
    return {"type": "object", **_build_description(description), **names, "additionalProperties": item_schema}


def build_amount_schema(description: str, unit: str) -> Schema:
    """Return the schema of a positive amount; `unit` is that of a bare number."""
    return {
        "description": f"{description}; a bare number is in {unit}",
        "anyOf": [
            {"type": "number", "exclusiveMinimum": 0},
            {"type": "string", "pattern": r"^\s*[+]?[0-9.]+(?:[eE][-+]?[0-9]+)?\s*[A-Za-z]*\s*$"},
        ],
    }


def build_duration_schema(description: str) -> Schema:
    """Return the schema of a duration."""
    return {
        "description": f"{description}, such as 30s; a bare number is nanoseconds",
        "anyOf": [COUNT, TEXT],
    }
