"""The reference of an ensemble's members, from the schema that the parser declares."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from deployments.spec.ensemble.schema import ensemble_schema
from deployments.spec.ensemble.workload.execution_reader import SHAPES
from devtools.references.tables import page, table

INTRODUCTION = """\
# Members of an ensemble

`python manage.py manual` generates this page from the [schema](../ensemble.schema.json). [Ensembles](ensembles.md) has the
rules. A duration is a text such as `10s`, `1m30s` or `2d`; a bare number is in nanoseconds."""
# The schema ends the description of every duration with these words.
DURATION = ", such as 30s; a bare number is nanoseconds"
KINDS = {"array": "list", "object": "map", "string": "text", "integer": "number", "boolean": "true or false"}

Schema = Mapping[str, Any]


def ensemble_page() -> str:
    """Return the page in Markdown."""
    executors = [
        (f"`{name}`", ", ".join(f"`{member}`" for member in sorted(shape.known - {"type"})))
        for name, shape in SHAPES.items()
    ]
    return page(
        INTRODUCTION,
        *_section("", ensemble_schema(), []),
        "## Members of each executor",
        "An `execution` has only the members of its executor. With `null`, it may have any, and nothing runs.",
        table(("executor", "members"), executors),
    )


def _section(path: str, schema: Schema, seen: list[tuple[Schema, str]]) -> Iterator[str]:
    """Yield the table of a map, and then those of the maps inside it. Equal maps are listed once."""
    members = schema["properties"]
    yield f"{'###' if path.count('.') > 1 else '##'} {path or 'Root'}"
    if same := next((other for known, other in seen if known == members), None):
        yield f"It has the members of `{same}`."
        return
    seen.append((members, path))
    rows = [_row(name, member, name in schema.get("required", ())) for name, member in members.items()]
    yield table(("member", "value", "meaning", "default"), rows)
    for name, member in members.items():
        if inner := _map_in(member):
            yield from _section(f"{path}.{name}".lstrip("."), inner, seen)


def _map_in(schema: Schema) -> Schema | None:
    """Return the map with known members that a member is, or that its items are."""
    if "properties" in schema:
        return schema
    if schema.get("$ref"):
        # The supervisor has a definition of its own, because its children are supervisors.
        definition: Schema = ensemble_schema()["$defs"][schema["$ref"].rpartition("/")[2]]
        return definition
    inner = (schema.get("items"), schema.get("additionalProperties"), *schema.get("anyOf", ()))
    candidates = (
        subschema for subschema in inner if isinstance(subschema, Mapping) and "$ref" not in subschema
    )
    return next(filter(None, map(_map_in, candidates)), None)


def _row(name: str, member: Schema, required: bool) -> tuple[str, str, str, str]:
    about = str(member.get("description", ""))
    meaning = about.removesuffix(DURATION).replace("*", r"\*")
    default = member.get("default")
    written = "" if default is None else f"`{str(default).lower() if isinstance(default, bool) else default}`"
    value = "duration" if about.endswith(DURATION) else _value(member)
    return f"`{name}`", value, meaning, "required" if required else written


def _value(member: Schema) -> str:
    if "enum" in member:
        return ", ".join(f"`{word}`" for word in member["enum"])
    if "anyOf" in member:
        return " or ".join(dict.fromkeys(filter(None, map(_value, member["anyOf"]))))
    if member.get("maximum", 2**31) < 2**31 - 1 and "minimum" in member:
        return f"{member['minimum']:,.15g} to {member['maximum']:,.15g}"
    kinds = member.get("type", "object" if "$ref" in member else ())
    return " or ".join(KINDS.get(kind, kind) for kind in ([kinds] if isinstance(kinds, str) else kinds))
