"""Links and forms that a REST view offers to the browsable API and to OPTIONS."""

from collections.abc import Iterator
from dataclasses import dataclass

from rest_framework.request import Request
from rest_framework.reverse import reverse

from node.actors.rules.message import Message

LONG_TEXTS = ("ensemble", "secret")


def build_api_url(request: Request, route: str, *keys: object) -> str:
    """Return the address of a route of the API. Routes take both forms, and the documents have the last slash."""
    address, mark, query = reverse(f"api:{route}", keys, request=request).partition("?")
    return f"{address.rstrip('/')}/{mark}{query}"


@dataclass(frozen=True, slots=True)
class ApiFormInput:
    """A field of a form. `kind` is text, lines, number, boolean or json."""

    name: str
    kind: str
    required: bool
    hint: str


@dataclass(frozen=True, slots=True)
class ApiForm:
    """A request that the caller may send. Without an `address`, it goes to that of the view."""

    title: str
    method: str
    doc: str
    body: type[Message]
    address: str = ""

    def inputs(self) -> Iterator[ApiFormInput]:
        """Yield a field for each member."""
        schema = self.body.model_json_schema()
        for name, field in schema.get("properties", {}).items():
            types = {variant.get("type") for variant in field.get("anyOf", [field])}
            if "string" in types:
                kind = "lines" if name.lower() in LONG_TEXTS else "text"
            else:
                kind = (
                    "boolean" if "boolean" in types else "number" if types & {"integer", "number"} else "json"
                )
            yield ApiFormInput(name, kind, name in schema.get("required", ()), field.get("description", ""))
