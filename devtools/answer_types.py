"""Makes the stub that tells mypy the members of each answer that the command line reads."""

import json
from collections.abc import Iterator
from typing import Final

from django.conf import settings
from pydantic.json_schema import JsonSchemaValue

from dmsweb.pages.api_reference import DOCUMENT
from node.actors.rules import headers

STUB: Final = settings.BASE_DIR / "dmsweb" / "client" / "answers.pyi"
PREFIX: Final = "/api/v1"
PLAIN: Final = {"string": "str", "integer": "int", "number": "float", "boolean": "bool", "null": "None"}
HEAD: Final = """\
# Generated from docs/openapi.json by `manage.py answers`. Do not edit it.
# There are too many overloads for mypy to compare each pair. No path is in two of them.
# mypy: disable-error-code="performance-limit"

from collections.abc import Callable, Mapping
from typing import Any, Literal, NotRequired, Protocol, TypedDict, overload

def of_call(method: Callable[..., object]) -> Call: ...
def of_helper(method: Callable[..., object]) -> Helper: ...
def of_whole(method: Callable[..., object]) -> Whole: ...
def of_get(method: Callable[..., object]) -> Get: ...
def of_pages(method: Callable[..., object]) -> Pages: ...
"""


def answers_stub() -> str:
    """Return the text of the stub: for each method of `Session` an overload by path, and then the answers."""
    document = json.loads(DOCUMENT.read_text(encoding="utf-8"))
    schemas, types = document["components"]["schemas"], _Types(document["components"]["schemas"])
    behaviors, paged, resources, rows = {}, {}, {}, {}
    for path, name in _answers(document, "post"):
        if path.startswith("/dms/"):
            behaviors[path] = types.named(name)
            if "Total" in schemas[name]["properties"]:
                paged[path] = behaviors[path]
    for path, name in _answers(document, "get"):
        answer = types.named(name)
        if "{" not in path:
            resources[path] = answer
            if items := schemas[name]["properties"].get("items"):
                rows[path] = types.of(items)
    lines = [
        *_protocol(
            "Call", "payload: Mapping[str, object] | None = ..., *, timeout_s: float | None = ...", behaviors
        ),
        *_protocol(
            "Helper", "payload: Mapping[str, object], *, yes: bool = ...", behaviors, "session: object, "
        ),
        *_protocol("Whole", "member: str, **payload: object", paged),
        *_protocol("Get", "**params: object", resources),
        *_protocol("Pages", "**params: object", rows, other="list[Any]"),
        *(types.lines[name] for name in sorted(types.lines)),
    ]
    return "\n".join([HEAD, *lines, ""])


def _answers(document: JsonSchemaValue, method: str) -> Iterator[tuple[str, str]]:
    """Yield the path of each operation with this method whose answer is a named schema, and that name."""
    for path, operations in document["paths"].items():
        content = operations.get(method, {}).get("responses", {}).get("200", {}).get("content", {})
        if reference := content.get("application/json", {}).get("schema", {}).get("$ref"):
            yield path.removeprefix(PREFIX), reference.rpartition("/")[2]


def _protocol(
    name: str, parameters: str, answers: dict[str, str], first: str = "", other: str = "Any"
) -> Iterator[str]:
    """Yield the lines of a function whose answer depends on its path. A path that is no literal gets `other`."""
    paths: dict[str, list[str]] = {}
    for path, answer in sorted(answers.items()):
        paths.setdefault(answer, []).append(path)
    kinds = {f"Literal{json.dumps(found)}": answer for answer, found in paths.items()} | {"str": other}
    yield f"class {name}(Protocol):"
    for kind, answer in kinds.items():
        yield f"    @overload\n    def __call__(self, {first}path: {kind}, {parameters}) -> {answer}: ..."
    yield ""


class _Types:
    """Turns JSON schemas into annotations. `lines` has the definition of each name that they use."""

    def __init__(self, schemas: JsonSchemaValue) -> None:
        self._schemas = schemas
        self.lines: dict[str, str] = {}

    def named(self, name: str) -> str:
        """Return the annotation for a schema of the document, and define it if it names members."""
        schema = self._schemas[name]
        if "properties" not in schema:
            return self.of(schema)
        if "__" in name:  # pydantic tells namesakes apart by their whole modules
            name = name.split("__")[1].title() + name.rpartition("__")[2]
        if name not in self.lines:
            self.lines[name] = ""  # its members may refer to it
            members = ", ".join(
                f'"{member}": {self._member(schema, member)}'
                for member in schema["properties"]
                if member != headers.FIELD  # the session prints these warnings, so no command reads them
            )
            self.lines[name] = f'{name} = TypedDict("{name}", {{{members}}})'
        return name

    def _member(self, schema: JsonSchemaValue, member: str) -> str:
        kinds = list(self._kinds(schema["properties"][member]))
        # Only pydantic's schemas have a title. Its messages send every default, and leave out what is None.
        optional = "None" in kinds if "title" in schema else member not in schema.get("required", ())
        text = " | ".join(kind for kind in kinds if kind != "None" or "title" not in schema)
        return f"NotRequired[{text}]" if optional else text

    def of(self, schema: JsonSchemaValue | bool) -> str:
        """Return the annotation for a schema."""
        return " | ".join(dict.fromkeys(self._kinds(schema)))

    def _kinds(self, schema: JsonSchemaValue | bool) -> Iterator[str]:
        if isinstance(schema, bool):
            yield "Any"
        elif "$ref" in schema:
            yield self.named(schema["$ref"].rpartition("/")[2])
        elif choices := schema.get("anyOf") or schema.get("oneOf") or schema.get("allOf"):
            yield from dict.fromkeys(kind for choice in choices for kind in self._kinds(choice))
        else:
            for kind in schema["type"] if isinstance(schema.get("type"), list) else [schema.get("type", "")]:
                if kind == "array":
                    yield f"list[{self.of(schema.get('items', True))}]"
                elif kind == "object":
                    yield f"dict[str, {self.of(schema.get('additionalProperties', True))}]"
                else:
                    yield PLAIN.get(kind, "Any")
