"""Parse a request into its message. A refusal names every bad field, and what would be right there."""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, get_args

from pydantic import BaseModel, ValidationError
from pydantic_core import ErrorDetails

from capabilities.audit.rules import SECRET, UNSTORABLE
from capabilities.rules.refusal import Reason, Refusal
from node.actors.rules.message import Message

INTEGER_MAX = 2**63 - 1


def parse(kind: type[Message], payload: Any, to: str) -> Message:
    """Return the request to the behavior `to` as a `kind`. Raise Refusal `invalid_request` with every bad field."""
    if not isinstance(payload, Mapping):
        raise _invalid(to, Reason("type", "the request must be a JSON object", hint="send {...}"))
    try:
        fault = unstorable(payload)
    except RecursionError:
        fault = Reason("depth", "the request is nested too deeply")
    if fault:
        raise _invalid(to, fault)
    try:
        request = kind.model_validate(payload)
    except ValidationError as error:
        raise _invalid(to, *(_reason(kind, item) for item in error.errors(include_url=False))) from None
    if reasons := tuple(_too_large(request)):
        raise _invalid(to, *reasons)
    return request


def _too_large(request: Message) -> Iterator[Reason]:
    """Yield the whole numbers that have no bound of their own and that no query could take."""
    for name, value in request:
        if isinstance(value, int) and abs(value) > INTEGER_MAX:
            field = type(request).model_fields[name]
            if not any(hasattr(rule, "le") or hasattr(rule, "lt") for rule in field.metadata):
                path = field.alias or name
                yield Reason("less_than_equal", f"{path}: the number is too large", path, str(INTEGER_MAX))


def unstorable(value: Any, path: str = "") -> Reason | None:
    """Return the first text or number in a JSON value that a database could not store, or an answer not repeat."""
    if isinstance(value, str):
        found = UNSTORABLE.search(value)
        said = found and f"text must not contain the character U+{ord(found[0]):04X}"
        return Reason("text", said, path or "(request)") if said else None
    if isinstance(value, float) and not math.isfinite(value):
        return Reason("finite_number", f"{path}: the number is too large", path)
    if isinstance(value, Mapping):
        items: Iterable[tuple[Any, Any]] = value.items()
    elif isinstance(value, list | tuple):
        items = enumerate(value)
    else:
        return None
    for key, item in items:
        if fault := unstorable(key, path) or unstorable(item, f"{path}.{key}" if path else str(key)):
            return fault
    return None


def _invalid(to: str, *reasons: Reason) -> Refusal:
    plural = "s" if len(reasons) > 1 else ""
    return Refusal(
        "invalid_request",
        f"{len(reasons)} field{plural} of the request to {to} cannot be accepted",
        hint="; ".join(reason.message for reason in reasons[:3]),
        reasons=reasons,
    )


def _reason(kind: type[Message], item: ErrorDetails) -> Reason:
    path = ".".join(str(part) for part in item["loc"])
    hint, given = "", repr(item.get("input"))[:80]
    # The value of an unknown member may be a secret under a wrong name.
    if item["type"] == "extra_forbidden":
        hint, given = _members_at(kind, item["loc"][:-1]), ""
    elif item["type"] == "missing":
        hint, given = f"add {path}", ""
    context = item.get("ctx") or {}
    expected = context.get("expected") or context.get("ge") or context.get("gt") or context.get("le")
    return Reason(
        check=item["type"],
        message=f"{path or 'request'}: {item['msg']}",
        path=path,
        needed="" if expected is None else str(expected),
        available="" if SECRET.search(path) else given,
        hint=hint,
    )


def _members_at(kind: type[BaseModel], place: Sequence[int | str]) -> str:
    """Return the hint for an unknown member at `place`. Indexes of lists and keys of mappings name no field."""
    for step in place:
        for name, field in kind.model_fields.items():
            if step in (name, field.alias):
                kind = next(_messages_in(field.annotation), kind)
                break
    known = ", ".join(sorted(field.alias or name for name, field in kind.model_fields.items()))
    if not known:
        return "this request has no members"
    return f"known members of {'.'.join(map(str, place))}: {known}" if place else f"known members: {known}"


def _messages_in(annotation: Any) -> Iterator[type[BaseModel]]:
    inner = get_args(annotation)
    if not inner and isinstance(annotation, type) and issubclass(annotation, BaseModel):
        yield annotation
    for one in inner:
        yield from _messages_in(one)
