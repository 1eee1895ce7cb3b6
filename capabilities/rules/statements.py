"""Events and reasons as a code with typed fields.

Each kind of statement is a class that writes its own sentence, in the words of the pages. Decisions read the class and
its fields, never the sentence. The classes are in the packages `deployments.statements` and `node.statements`.

A field is a `str`, `int`, `float`, `bool`, `datetime`, enum, frozen dataclass or statement, a `tuple[X, ...]` of one of
these, or `X | None`.
"""

import dataclasses
import importlib
from collections.abc import Callable, Iterator
from datetime import datetime
from enum import Enum
from functools import cache
from pathlib import Path
from types import NoneType, UnionType
from typing import (
    Any,
    ClassVar,
    Self,
    TypedDict,
    dataclass_transform,
    get_args,
    get_origin,
    get_type_hints,
)

type JsonValue = str | int | float | bool | list[JsonValue] | dict[str, JsonValue] | None


class StatementDocument(TypedDict):
    """A statement in a JSON column, a response or a message to another site."""

    code: str
    fields: dict[str, JsonValue]


class Statement:
    """Something that has happened, or the reason of a state. Declare a kind with `@statement`."""

    code: ClassVar[str]
    sentence_template: ClassVar[str]

    def describe(self) -> str:
        """Return the sentence, without a capital letter or a full stop, so that another can contain it."""
        return self.sentence_template.format_map(vars(self))

    def __str__(self) -> str:
        return self.describe()

    def dump(self) -> StatementDocument:
        """Return the code and the fields as JSON values."""
        return {"code": self.code, "fields": _dump_fields(self)}

    def list_texts(self) -> list[str]:
        """Return the names and other texts in the fields, at any depth."""
        return [text for text in self.find_values(str) if not isinstance(text, Enum)]

    def find_values[ValueT](self, value_type: type[ValueT]) -> Iterator[ValueT]:
        """Yield the values of a type in the fields, at any depth."""
        return _find_values(self, value_type)

    def replace_values[ValueT](self, value_type: type[ValueT], change: Callable[[ValueT], ValueT]) -> Self:
        """Return a copy in which each value of a type is changed, at any depth."""
        changed: Self = _replace_values(self, value_type, change)
        return changed


STATEMENT_TYPES: dict[str, type[Statement]] = {}


@dataclass_transform(frozen_default=True)
def statement[StatementT: Statement](
    code: str, template: str = ""
) -> Callable[[type[StatementT]], type[StatementT]]:
    """Make a class a frozen dataclass, and register it under a code.

    `template` is the sentence, with the names of fields in braces as for `str.format`. A class whose sentence needs
    logic overrides `describe` instead.

    Programs and other sites read codes and fields. So neither is renamed once released, and a new field has a default.
    """

    def register(statement_type: type[StatementT]) -> type[StatementT]:
        if code in STATEMENT_TYPES:
            raise ValueError(f"{statement_type} and {STATEMENT_TYPES[code]} have the same code: {code}")
        if bool(template) == ("describe" in vars(statement_type)):
            raise TypeError(f"{statement_type} needs either a template or a method `describe`")
        statement_type.code = code
        statement_type.sentence_template = template
        STATEMENT_TYPES[code] = statement_type
        return dataclasses.dataclass(frozen=True)(statement_type)

    return register


@statement("text")
class PlainText(Statement):
    """Text that has no code: from a person, a program, a refusal, or an earlier release."""

    text: str

    def describe(self) -> str:
        return self.text


def list_statement_modules(package_name: str) -> list[str]:
    """Return the modules in a package's folder `statements`, and the module of that name in each of its features."""
    folder = Path(importlib.import_module(package_name).__path__[0])
    files = sorted((*folder.glob("statements/[!_]*.py"), *folder.glob("*/statements.py")))
    return [f"{package_name}.{file.parent.name}.{file.stem}" for file in files]


def register_statements(package_name: str) -> None:
    """Import the statements of a package, so that a process can load what any other has stored."""
    for module in list_statement_modules(package_name):
        importlib.import_module(module)


def load_statement(code: object, fields: object, text: str) -> Statement:
    """Return the statement of a row or a message.

    Earlier releases have no codes, and later ones may have codes that this one lacks. Their `text` is used as it is.
    """
    try:
        loaded: Statement = _load_value(Statement, {"code": code, "fields": fields})
    except TypeError, ValueError, RecursionError:
        return PlainText(text)
    return loaded


def _dump_fields(instance: Any) -> dict[str, JsonValue]:
    return {field.name: _dump_value(getattr(instance, field.name)) for field in dataclasses.fields(instance)}


def _dump_value(value: object) -> JsonValue:
    match value:
        case Statement():
            return {"code": value.code, "fields": _dump_fields(value)}
        case Enum():
            return _dump_value(value.value)
        case datetime():
            return value.isoformat()
        case tuple():
            return [_dump_value(item) for item in value]
        case str() | int() | float() | None:
            return value
    return _dump_fields(value)


def _load_value(expected: Any, value: object) -> Any:
    """Return a JSON value as the expected type. Raise `TypeError` or `ValueError` if it does not fit."""
    if isinstance(expected, UnionType):
        (present,) = (option for option in get_args(expected) if option is not NoneType)
        return None if value is None else _load_value(present, value)
    if get_origin(expected) is tuple:
        return tuple(_load_value(get_args(expected)[0], item) for item in _require_type(value, list))
    if issubclass(expected, Statement):
        document = _require_type(value, dict)
        statement_type = STATEMENT_TYPES.get(document.get("code"))
        if statement_type is None or not issubclass(statement_type, expected):
            raise ValueError(f"no code of {expected.__name__}: {document.get('code')!r}")
        return _load_fields(statement_type, document.get("fields"))
    if dataclasses.is_dataclass(expected):
        return _load_fields(expected, value)
    if issubclass(expected, Enum):
        return expected(value)
    if expected is datetime:
        return datetime.fromisoformat(_require_type(value, str))
    return _require_type(value, (int, float) if expected is float else expected)


def _load_fields(dataclass_type: Any, values: object) -> Any:
    """Build a dataclass from the fields that it knows. A later release may have added others."""
    field_types = _resolve_field_types(dataclass_type)
    known = {name: value for name, value in _require_type(values, dict).items() if name in field_types}
    return dataclass_type(**{name: _load_value(field_types[name], value) for name, value in known.items()})


@cache
def _resolve_field_types(dataclass_type: Any) -> dict[str, Any]:
    hints = get_type_hints(dataclass_type)
    return {field.name: hints[field.name] for field in dataclasses.fields(dataclass_type)}


def _require_type(value: object, expected: type | tuple[type, ...]) -> Any:
    if not isinstance(value, expected):
        raise TypeError(f"expected {expected}, got {value!r}")
    return value


def _find_values[ValueT](value: object, value_type: type[ValueT]) -> Iterator[ValueT]:
    if isinstance(value, value_type):
        yield value
    elif isinstance(value, tuple):
        for item in value:
            yield from _find_values(item, value_type)
    elif dataclasses.is_dataclass(value):
        for field in dataclasses.fields(value):
            yield from _find_values(getattr(value, field.name), value_type)


def _replace_values[ValueT](value: Any, value_type: type[ValueT], change: Callable[[ValueT], ValueT]) -> Any:
    if isinstance(value, value_type):
        return change(value)
    if isinstance(value, tuple):
        return tuple(_replace_values(item, value_type, change) for item in value)
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        names = (field.name for field in dataclasses.fields(value))
        return dataclasses.replace(
            value, **{name: _replace_values(getattr(value, name), value_type, change) for name in names}
        )
    return value
