"""The forms that members of records have: texts, numbers, lists, maps, and other records."""

import re
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, replace
from functools import partial
from typing import Final

from capabilities.rules import units
from deployments.ensemble import schema_fragments
from deployments.ensemble.fields.reader import (
    FieldReader,
    open_field_reader,
    read_duration,
    read_item_text,
)
from deployments.ensemble.fields.records import FieldType, Record, to_json_value
from deployments.ensemble.problems import join_field_path
from deployments.ensemble.text import tree

# Sizes as people write them for containers: 512m.
SIZES: Final = {**units.SIZES, **{prefix: units.BINARY_SIZES[prefix] for prefix in "KMG"}}


@dataclass(frozen=True, slots=True)
class TextRule:
    """The rule for a text: a pattern or a test. An error says that the text `fault`, and has the `hint`."""

    test: str | re.Pattern[str] | Callable[[str], object]
    hint: str
    fault: str = "is not valid here"

    def describe_violation(self, value: str) -> str:
        """Return the error for a text, or "". Other readers report an empty one."""
        is_valid = self.test(value) if callable(self.test) else re.fullmatch(self.test, value)
        return "" if is_valid or not value else f"{value[:80]!r} {self.fault}"


def make_type_loader[Item](kind: type[Item]) -> Callable[[object], Item]:
    """Return the loader of a single value."""

    def load(value: object) -> Item:
        if not isinstance(value, kind):
            raise TypeError(f"this is no {kind.__name__}")
        return value

    return load


def _load_text(value: object) -> str:
    """Release 0.1 has stored numbers as people wrote them."""
    return str(value) if isinstance(value, int) else make_type_loader(str)(value)


def make_list_loader[Item](load: Callable[[object], Item]) -> Callable[[object], tuple[Item, ...]]:
    """Return the loader of a list."""
    return lambda value: tuple(map(load, make_type_loader(list)(value)))


def make_map_loader[Item](load: Callable[[object], Item]) -> Callable[[object], Mapping[str, Item]]:
    """Return the loader of a map with free names."""
    return lambda value: {name: load(item) for name, item in make_type_loader(dict)(value).items()}


def text(
    rule: TextRule | None = None,
    *,
    required: str = "",
    schema: schema_fragments.Schema = schema_fragments.TEXT,
) -> FieldType[str]:
    """A text that is not empty. `required` is the hint for a missing one."""

    def read(reader: FieldReader, key: str) -> str:
        value = reader.read_text(key, required=required)
        if rule and (error := rule.describe_violation(value)):
            reader.error(key, error, rule.hint)
        return value

    return FieldType(schema, "", read, _load_text)


def _read_any_text(reader: FieldReader, key: str) -> str:
    return reader.read_text(key, may_be_empty=True)


ANY_TEXT: Final = FieldType(schema_fragments.ANY_TEXT, "", _read_any_text, _load_text)
# An empty text differs from none.
CONTENT: Final = FieldType[str | None](
    schema_fragments.ANY_TEXT,
    None,
    lambda reader, key: _read_any_text(reader, key) if reader.find(key) else None,
    _load_text,
)


def optional_choice(*words: str, default: str = "") -> FieldType[str]:
    """One of some words. `default` is the one that holds without it."""
    schema = {"enum": list(words)} | ({"default": default} if default else {})
    return FieldType(schema, "", lambda reader, key: reader.read_choice(key, words, ""), _load_text)


def choice_with_default(
    words: Collection[str], default: str = "", *, required: str | bool = ""
) -> FieldType[str]:
    """One of some words, with a value also when it is left out. `required` may be the hint for a missing one."""
    hint = f"one of: {', '.join(words)}" if required is True else required or ""
    return FieldType(
        {"enum": list(words)} | ({"default": default} if default else {}),
        default,
        lambda reader, key: reader.read_choice(key, words, default, required=hint),
        _load_text,
    )


def flag(*, default: bool = False) -> FieldType[bool]:
    """True or false."""

    def read(reader: FieldReader, key: str) -> bool:
        return default if (value := reader.read_boolean(key)) is None else value

    return FieldType({"type": "boolean", "default": default}, default, read, make_type_loader(bool))


# A document keeps it also when it says the usual thing.
STATED_FLAG: Final = FieldType[bool | None](
    {"type": "boolean"}, None, FieldReader.read_boolean, make_type_loader(bool)
)


def number(
    low: int, high: int = units.MAX_INTEGER, *, required: str = "", default: int = 0
) -> FieldType[int]:
    """A whole number."""
    schema = {"type": "integer", "minimum": low} | ({"maximum": high} if high < units.MAX_INTEGER else {})
    read = partial(FieldReader.read_integer, low=low, high=high, required=required, default=default)
    return FieldType(schema | ({"default": default} if default else {}), default, read, make_type_loader(int))


def load_number(value: object) -> float:
    """Load a number, which stays whole if it is."""
    return value if isinstance(value, float) else make_type_loader(int)(value)


def byte_size(about: str, *, unit: str = "bytes", required: str = "") -> FieldType[int]:
    """A number of bytes. A bare number is in the `unit`: bytes or GiB."""
    unit_factors, bare = (SIZES, 1) if unit == "bytes" else (units.SIZES, units.GIB)

    def read(reader: FieldReader, key: str) -> int:
        return reader.read_quantity(key, unit_factors, bare, required=required) or 0

    return FieldType(schema_fragments.build_amount_schema(about, unit), 0, read, make_type_loader(int))


def optional_duration(about: str, *, max_s: float) -> FieldType[int | None]:
    """A number of nanoseconds, which may be 0."""

    def read(reader: FieldReader, key: str) -> int | None:
        return read_duration(reader, key, example="30s", zero=True, max_s=max_s)

    return FieldType(schema_fragments.build_duration_schema(about), None, read, make_type_loader(int))


def duration_with_default(
    about: str,
    *,
    example: str = "30s or 1m30s",
    zero: bool = False,
    max_s: float | None = None,
    default_s: float = 0,
) -> FieldType[int]:
    """A number of nanoseconds, with a value also when it is left out. With `zero` people may write 0."""
    default = int(default_s * 1e9)

    def read(reader: FieldReader, key: str) -> int:
        value = read_duration(reader, key, example=example, zero=zero, max_s=max_s)
        return default if value is None else value

    return FieldType(schema_fragments.build_duration_schema(about), default, read, make_type_loader(int))


def text_list(*, single: str = "", required: str = "") -> FieldType[tuple[str, ...]]:
    """A list of texts that are not empty. With the hint `single`, one text is an older form of it."""
    return custom_text_list(
        partial(FieldReader.read_texts, single=single, required=required), schema_fragments.TEXT
    )


def externally_read[Item](
    schema: schema_fragments.Schema,
    default: Item,
    load: Callable[[object], Item],
    dump: Callable[[Item], object] = to_json_value,
) -> FieldType[Item]:
    """A member that the reader of its record reads itself, because it depends on others."""
    return FieldType(schema, default, lambda reader, key: default, load, dump)


def custom_text_list(
    read: Callable[[FieldReader, str], tuple[str, ...]], item_schema: schema_fragments.Schema
) -> FieldType[tuple[str, ...]]:
    """A list of texts with a reader of its own."""
    return FieldType({"type": "array", "items": item_schema}, (), read, make_list_loader(_load_text))


def validated_text_list(
    rule: TextRule, item_schema: schema_fragments.Schema = schema_fragments.TEXT
) -> FieldType[tuple[str, ...]]:
    """A list of texts. A single text counts as a list of one, as in compose files."""

    def read(reader: FieldReader, key: str) -> tuple[str, ...]:
        node, items = reader.find(key), []
        for path, item in (
            [(join_field_path(reader.path, key), node)]
            if isinstance(node, tree.Scalar)
            else reader.read_list(key)
        ):
            if isinstance(item, tree.Scalar) and type(item.value) is int:
                items.append(item.text)  # the number of a group
            else:
                items.append(read_item_text(reader.context, item, path))
            if error := rule.describe_violation(items[-1]):
                reader.report.error(path, item.mark, error, rule.hint)
        return tuple(items)

    return custom_text_list(read, item_schema)


def command_list(example: str) -> FieldType[tuple[str, ...]]:
    """A command, word by word."""

    def read(reader: FieldReader, key: str) -> tuple[str, ...]:
        if isinstance(reader.find(key), tree.Scalar):
            reader.error(key, "must be a list of words, not text", f"write `{key}: {example}`")
            return ()
        return tuple(
            read_item_text(reader.context, item, path, may_be_empty=True)
            for path, item in reader.read_list(key)
        )

    return custom_text_list(read, schema_fragments.ANY_TEXT)


def text_map(find_problem: Callable[[str, str], tuple[str, str] | None]) -> FieldType[Mapping[str, str]]:
    """Names with texts: a map, or a list of NAME=TEXT.

    `find_problem` returns the error and the hint for a wrong pair.
    """

    def read(reader: FieldReader, key: str) -> Mapping[str, str]:
        values_by_name: dict[str, str] = {}
        if isinstance(reader.find(key), tree.Mapping):
            for name, mark, item in reader.read_map(key):
                if isinstance(item, tree.Scalar):
                    values_by_name[name] = "" if item.value is None else item.text
                else:
                    path = join_field_path(join_field_path(reader.path, key), name)
                    reader.report.error(path, mark, "must be a single value", "put it in quotes")
        else:
            for path, item in reader.read_list(key, hint="write `NAME: VALUE` lines"):
                name, _, values_by_name[name] = read_item_text(reader.context, item, path).partition("=")
        for problem in filter(None, map(find_problem, values_by_name, values_by_name.values(), strict=True)):
            reader.error(key, *problem)
        return values_by_name

    values = {"type": ["string", "number", "boolean", "null"]}
    either = [
        {"type": "object", "additionalProperties": values},
        {"type": "array", "items": schema_fragments.TEXT},
    ]
    return FieldType({"anyOf": either}, {}, read, make_map_loader(_load_text))


def nested_record[Inner: Record](kind: type[Inner]) -> FieldType[Inner | None]:
    """A map inside this one."""

    def read(reader: FieldReader, key: str) -> Inner | None:
        inner = reader.open_child(key, kind.get_shape())
        return kind.read(inner) if inner else None

    return FieldType(kind.build_schema(), None, read, kind.load)


def record_list[Inner: Record](
    kind: type[Inner], *, hint: str = "", single: str = "", unique: str = ""
) -> FieldType[tuple[Inner, ...]]:
    """A list of maps. `hint` is for something that is no list. No two have the same value of the member `unique`."""

    def read(reader: FieldReader, key: str) -> tuple[Inner, ...]:
        items, seen = [], set()
        for path, item in reader.read_list(key, hint=hint, single=single):
            if inner := open_field_reader(reader.context, kind.get_shape(), item, path):
                items.append(kind.read(inner))
                if unique and (name := getattr(items[-1], unique)) in seen:
                    inner.error(unique, f"{name[:60]!r} is listed twice", f"give each its own {unique}")
                seen.add(unique and getattr(items[-1], unique))
        return tuple(items)

    return FieldType({"type": "array", "items": kind.build_schema()}, (), read, make_list_loader(kind.load))


def with_max_length[Item](
    form: FieldType[tuple[Item, ...]], max_length: int, error: str, hint: str
) -> FieldType[tuple[Item, ...]]:
    """The same list, with a limit of its length."""

    def read(reader: FieldReader, key: str) -> tuple[Item, ...]:
        if isinstance(node := reader.find(key), tree.Sequence) and len(node.items) > max_length:
            reader.error(key, error, hint)
            return ()
        return form.read(reader, key)

    return replace(form, read=read)
