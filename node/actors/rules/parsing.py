"""Parse a request into its message. A refusal names every bad field, and what would be right there."""

import math
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, get_args

from pydantic import BaseModel, ValidationError
from pydantic_core import ErrorDetails

from capabilities.audit.rules import SECRET, UNSTORABLE
from capabilities.rules.refusal import Reason, Refusal, describe_value
from node.actors.rules.message import Message
from node.actors.rules.validation_errors import describe_validation_error, format_error_path

INTEGER_MAX = 2**63 - 1


def parse_request(kind: type[Message], payload: Any, to: str) -> Message:
    """Return the request to the behavior `to` as a `kind`. Raise Refusal `invalid_request` with every bad field."""
    if not isinstance(payload, Mapping):
        raise _build_invalid_request_refusal(
            to, Reason("type", "the request must be a JSON object", hint="send {...}")
        )
    try:
        problem = find_unstorable_value(payload)
    except RecursionError:
        problem = Reason("depth", "the request is nested too deeply")
    if problem:
        raise _build_invalid_request_refusal(to, problem)
    try:
        request = kind.model_validate(payload)
    except ValidationError as error:
        raise _build_invalid_request_refusal(
            to, *(_convert_validation_error(kind, item) for item in error.errors(include_url=False))
        ) from None
    if reasons := tuple(_list_oversized_integers(request)):
        raise _build_invalid_request_refusal(to, *reasons)
    return request


def _list_oversized_integers(request: Message) -> Iterator[Reason]:
    """Yield the whole numbers that have no bound of their own and that no query could take."""
    for name, value in request:
        if isinstance(value, int) and abs(value) > INTEGER_MAX:
            field = type(request).model_fields[name]
            if not any(hasattr(rule, "le") or hasattr(rule, "lt") for rule in field.metadata):
                path = field.alias or name
                yield Reason("less_than_equal", f"{path}: the number is too large", path, str(INTEGER_MAX))


def find_unstorable_value(value: Any, path: str = "") -> Reason | None:
    """Return the first text or number in a JSON value that a database could not store, or an answer not repeat."""
    if isinstance(value, str):
        match = UNSTORABLE.search(value)
        message = match and f"text must not contain the character U+{ord(match[0]):04X}"
        return Reason("text", message, path or "(request)") if message else None
    if isinstance(value, float) and not math.isfinite(value):
        return Reason("finite_number", f"{path}: the number is too large", path)
    if isinstance(value, Mapping):
        items: Iterable[tuple[Any, Any]] = value.items()
    elif isinstance(value, list | tuple):
        items = enumerate(value)
    else:
        return None
    for key, item in items:
        if problem := find_unstorable_value(key, path) or find_unstorable_value(
            item, f"{path}.{key}" if path else str(key)
        ):
            return problem
    return None


def _build_invalid_request_refusal(to: str, *reasons: Reason) -> Refusal:
    plural = "s" if len(reasons) > 1 else ""
    return Refusal(
        "invalid_request",
        f"{len(reasons)} field{plural} of the request to {to} cannot be accepted",
        hint="; ".join(reason.message for reason in reasons[:3]),
        reasons=reasons,
    )


def _convert_validation_error(kind: type[Message], error: ErrorDetails) -> Reason:
    path = format_error_path(error)
    hint, input_text = "", describe_value(error.get("input"))[:80]
    # The value of an unknown member may be a secret under a wrong name.
    if error["type"] == "extra_forbidden":
        hint, input_text = _describe_known_fields(kind, error["loc"][:-1]), ""
    elif error["type"] == "missing":
        hint, input_text = f"add {path}", ""
    context = error.get("ctx") or {}
    expected = context.get("expected") or context.get("ge") or context.get("gt") or context.get("le")
    return Reason(
        check=error["type"],
        message=f"{path or 'request'}: {describe_validation_error(error)}",
        path=path,
        needed="" if expected is None else str(expected),
        available="" if SECRET.search(path) else input_text,
        hint=hint,
    )


def _describe_known_fields(kind: type[BaseModel], place: Sequence[int | str]) -> str:
    """Return the hint for an unknown member at `place`. Indexes of lists and keys of mappings name no field."""
    for step in place:
        for name, field in kind.model_fields.items():
            if step in (name, field.alias):
                kind = next(_iter_nested_models(field.annotation), kind)
                break
    field_names = ", ".join(sorted(field.alias or name for name, field in kind.model_fields.items()))
    if not field_names:
        return "this request has no fields"
    return (
        f"known fields of {'.'.join(map(str, place))}: {field_names}"
        if place
        else f"known fields: {field_names}"
    )


def _iter_nested_models(annotation: Any) -> Iterator[type[BaseModel]]:
    inner = get_args(annotation)
    if not inner and isinstance(annotation, type) and issubclass(annotation, BaseModel):
        yield annotation
    for argument in inner:
        yield from _iter_nested_models(argument)
