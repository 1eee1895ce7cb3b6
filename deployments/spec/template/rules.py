"""Templates: an ensemble with marks such as `{{ image }}`, and a form with a field for each mark.

`fill` writes the ensemble for the values of the form. `read` finds the values in such a text again, so people can
change either side. A line whose mark is empty is left out. Values become JSON, which YAML reads as the same text or
number, so that no value changes the structure.
"""

from __future__ import annotations

import json
import re
import shlex
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import StrEnum
from typing import Any, Final

from capabilities.rules.refusal import Refusal
from deployments.spec.ensemble.limits import shell_words
from deployments.spec.ensemble.text.editing import json_of
from deployments.spec.ensemble.text.gpu_shorthand import COUNT_MAX, EXAMPLES, format_gpus, parse_gpus
from deployments.spec.ensemble.text.placeholders import escape, held, unescape
from deployments.spec.ensemble.text.shorthand import Unclear
from deployments.spec.formats.entries import is_digest
from deployments.spec.template.compose.head import Head

MARK: Final = re.compile(r"\{\{ ?(\w+) ?\}\}")
# The categories of fields: those that a size fills in, and those that the page shows under "More options".
RESOURCES: Final = "resources"
MORE: Final = "more"
IMAGE: Final = "image"
NAMES_SHOWN: Final = 3
# The value that every form has for an uploaded folder, and the lines that bring it.
FOLDER: Final = "folder"
BROUGHT: Final = re.compile(
    r"^( +)working_directory: /work\n\1files:\n\1  - \{path: /work, bundle: (\w+), read_only: false\}\n",
    re.MULTILINE,
)


class Kind(StrEnum):
    """The kind of value that a field takes."""

    TEXT = "text"
    NUMBER = "number"
    SELECT = "select"
    # Words of a command, as in a shell.
    COMMAND = "command"
    # `NAME=value`, one a line.
    VARIABLES = "variables"
    # A port inside, which people reach with the button "Open".
    PORT = "port"
    GPUS = "gpus"
    # A machine of the site or of its pool, or any.
    NODE = "node"
    # Files or folders, as words in a shell.
    PATHS = "paths"
    # `NAME:/path` for each volume, as words in a shell.
    MOUNTS = "mounts"
    # The name of a volume, and that of a secret. The page suggests those that the person has.
    VOLUME = "volume"
    SECRET = "secret"  # noqa: S105
    # The name of a secret that takes the place of a generated one.
    GENERATED = "generated"


@dataclass(frozen=True, slots=True, kw_only=True)
class Field:
    """One field of the form. The names of its members are those of the original's files.

    `example` is shown in an empty field, and is never a value. `requires` has what the template's own image needs of
    each GPU, such as `min_cuda`.
    """

    name: str
    label: str
    kind: Kind = Kind.TEXT
    default: str = ""
    example: str = ""
    description: str = ""
    category: str = ""
    required: bool = False
    min: float | None = None
    max: float | None = None
    step: float | None = None
    options: tuple[str, ...] = ()
    requires: tuple[tuple[str, str], ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Template:
    """An ensemble with marks, and the fields for them.

    With a `head`, the text is a compose file, and the fields are its variables. `catalogue` names its repository.
    `coolify`: the file is from `templates/compose`, and is read as Coolify does.
    """

    name: str
    title: str
    about: str
    text: str
    fields: tuple[Field, ...] = field(default=())
    group: str = ""
    head: Head | None = None
    catalogue: str = ""
    commit: str = ""
    coolify: bool = False

    @property
    def generated(self) -> list[str]:
        """The variables for which the site generates secrets."""
        return [one.name for one in self.fields if one.kind is Kind.GENERATED]

    @property
    def defaults(self) -> dict[str, str]:
        """The values with which the form begins."""
        return {one.name: one.default for one in self.fields}

    @property
    def samples(self) -> dict[str, str]:
        """Values with which the template is complete: the defaults, and examples for what is required."""
        return {one.name: one.default or (one.example if one.required else "") for one in self.fields}


def template(name: str, text: str, form: Mapping[str, Any]) -> Template:
    """Return the template of a pair of files. Raise Refusal if they do not belong together."""
    given = form.get("fields")
    if not isinstance(given, Mapping) or not all(isinstance(one, Mapping) for one in given.values()):
        raise Refusal("invalid_template", f"{name}: the form has no map `fields` of fields")
    fields = tuple(_field(f"{name}: {key}", str(key), one) for key, one in given.items())
    marks = set(MARK.findall(text))
    if without := sorted(marks - {one.name for one in fields}):
        raise Refusal("invalid_template", f"{name}: the form has no field for {', '.join(without)}")
    about = str(form.get("description") or "")
    title, group = str(form.get("name") or name), str(form.get("group") or "").lower()
    return Template(name=name, title=title, about=about, text=text, fields=fields, group=group)


def _field(where: str, name: str, given: Mapping[str, Any]) -> Field:
    try:
        kind = Kind(str(given.get("type") or Kind.TEXT))
        limits = {key: float(given[key]) for key in ("min", "max", "step") if given.get(key) is not None}
        options = tuple(map(str, given.get("options") or ()))
        requires = tuple((str(key), str(value)) for key, value in dict(given.get("requires") or {}).items())
    except (ValueError, TypeError, OverflowError) as fault:
        raise Refusal("invalid_template", f"{where}: {fault}", hint=f"types: {', '.join(Kind)}") from fault
    default = given.get("default")
    return Field(
        name=name,
        label=str(given.get("label") or name),
        kind=kind,
        default="" if default is None else unescape(str(default)),
        example=str(given.get("example") or ""),
        description=str(given.get("description") or ""),
        category=str(given.get("category") or ""),
        required=bool(given.get("required")),
        options=options,
        requires=requires,
        **limits,
    )


def fill(template: Template, values: Mapping[str, str]) -> str:
    """Return the ensemble with these values. Raise Refusal `invalid_value` that names the field."""
    fields = template.fields
    if values.get(IMAGE, "").strip() != template.defaults.get(IMAGE, ""):
        fields = tuple(replace(item, requires=()) for item in fields)
    written = {item.name: written_value(item, values.get(item.name, "")) for item in fields}
    folder = values.get(FOLDER, "") if is_digest(values.get(FOLDER, "")) else ""
    lines = []
    for line in _lines(template.text):
        names = MARK.findall(line)
        if names and not any(written[name] for name in names):
            continue
        lines.append(
            MARK.sub(lambda mark, line=line: _in_place(line, mark, written[mark[1]]), line)  # type: ignore[misc]
        )
        if folder and line.strip() == "execution:":
            lines += _folder(line, folder)
            folder = ""
    return "\n".join(lines) + "\n"


def _folder(line: str, digest: str) -> list[str]:
    """Return the lines that bring an uploaded folder. The page writes the same (static/dms/folder.js)."""
    pad = " " * (len(line) - len(line.lstrip()) + 2)
    item = f"{pad}  - {{path: /work, bundle: {digest}, read_only: false}}"
    return [f"{pad}working_directory: /work", f"{pad}files:", item]


def read(template: Template, text: str) -> dict[str, str] | None:
    """Return the values with which the template yields this text; None if none do.

    They include the digest of a folder that the page has uploaded.
    """
    text = "\n".join(_lines(text)) + "\n"
    whole, folder = text, BROUGHT.search(text)
    if folder:
        text = text.replace(folder[0], "", 1)
    values = {one.name: "0" if one.kind is Kind.GPUS else "" for one in template.fields}
    given = _lines(text)
    at = 0
    kinds = {one.name: one for one in template.fields}
    for line in _lines(template.text):
        names = MARK.findall(line)
        found = _matched(line, given[at]) if at < len(given) else None
        if found is None and names:
            continue  # a line whose marks are empty is not there
        if found is None:
            return None
        at += 1
        for name, written in zip(names, found, strict=True):
            value = _read(kinds[name], written)
            if value is None:
                return None
            values[name] = value
    if folder:
        values[FOLDER] = folder[2]
    try:
        return values if fill(template, values) == whole else None
    except Refusal:
        return None


def _matched(line: str, given: str) -> tuple[str, ...] | None:
    """Return what stands in a line in the place of each mark."""
    first, *others = MARK.split(line)[::2]
    if not others:
        return () if given == first else None
    *between, last = others
    if not (given.startswith(first) and given[len(first) :].endswith(last)):
        return None
    # A pattern with a group for each mark would try every way to cut a line that does not fit.
    rest, found = given[len(first) : len(given) - len(last)], []
    for part in between:
        if (end := rest.find(part)) < 0:
            return None
        found.append(rest[:end])
        rest = rest[end + len(part) :]
    return (*found, rest)


def _in_place(line: str, mark: re.Match[str], written: str) -> str:
    """Return what replaces a mark. Within quotation marks, a text needs none of its own."""
    inside = line[: mark.start()].count('"') % 2
    return written[1:-1] if inside and written.startswith('"') else written


def written_value(one: Field, value: str) -> str:
    """Return the value as a part of the ensemble; empty if there is none."""
    value = value.strip() if one.kind is not Kind.VARIABLES else value
    if not value:
        if one.required:
            raise Refusal("invalid_value", f"{one.label}: a value is required", field=one.name)
        return ""
    if one.kind is Kind.NUMBER:
        return _shown(_number(one, value))
    if one.kind is Kind.PORT:
        port = _number(one, value)
        if not port.is_integer() or not 1 <= port <= 65_535:
            raise wrong_value(one, value, "a port from 1 to 65535")
        return json.dumps([int(port)])
    if one.kind is Kind.GPUS:
        return _write_gpus(one, value)
    if one.kind in (Kind.COMMAND, Kind.PATHS):
        return _json(_words(one, value))
    if one.kind is Kind.MOUNTS:
        return f"[{', '.join(_mount(one, word) for word in _words(one, value))}]"
    if one.kind is Kind.VARIABLES:
        entries = [line.strip() for line in _lines(value) if line.strip()]
        for entry in entries:
            if "=" not in entry.lstrip("="):
                raise wrong_value(one, entry, "NAME=value, one a line")
        return _json(entries) if entries else ""
    if one.kind is Kind.SELECT and value not in one.options:
        raise wrong_value(one, value, f"one of: {', '.join(one.options)}")
    return _json(value)


def _write_gpus(gpu_field: Field, value: str) -> str:
    try:
        gpus = parse_gpus(value)
    except Unclear as fault:
        raise wrong_value(gpu_field, value, f"up to {COUNT_MAX} GPUs by {EXAMPLES}") from fault
    _number(gpu_field, str(len(gpus)))  # the template may limit their number
    return json.dumps([dict(gpu_field.requires) | gpu for gpu in gpus]) if gpus else ""


def _words(one: Field, value: str) -> list[str]:
    try:
        return shell_words(value)
    except ValueError as fault:
        raise wrong_value(one, value, f"words as in a shell ({fault})") from fault


def _mount(one: Field, word: str) -> str:
    name, _, path = word.partition(":")
    if not name or "/" in name or not path.startswith("/") or ":" in path:
        raise wrong_value(
            one, word, "the name of a volume and its folder in the container, such as data:/data"
        )
    return f'{{"type": "local", "src": {_json(name)}, "mount_destination": {_json(path)}}}'


def _read(one: Field, written: str) -> str | None:
    """Return the value of a field from its place in an ensemble; None if it is no such value."""
    if one.kind is Kind.NUMBER:
        return written
    written = unescape(written)
    try:
        found = json.loads(written)
    except (ValueError, RecursionError):
        # It stood within quotation marks.
        try:
            found = json.loads(f'"{written}"')
        except ValueError:
            return None
    if one.kind in (Kind.PORT, Kind.GPUS, Kind.COMMAND, Kind.VARIABLES, Kind.PATHS, Kind.MOUNTS):
        if not isinstance(found, list) or not found:
            return None
        if one.kind is Kind.GPUS:
            return format_gpus(found) if isinstance(found[0], dict) else None
        if one.kind is Kind.PORT:
            return str(found[0])
        if one.kind is Kind.MOUNTS and all(isinstance(item, dict) for item in found):
            found = [f"{item.get('src')}:{item.get('mount_destination')}" for item in found]
        if not all(isinstance(word, str) for word in found):
            return None
        return "\n".join(found) if one.kind is Kind.VARIABLES else shlex.join(found)
    return found if isinstance(found, str) else str(written)


def _lines(text: str) -> list[str]:
    """Return the lines of a text. Browsers end them with two characters."""
    return text.replace("\r\n", "\n").removesuffix("\n").split("\n")


def _json(value: str | list[str]) -> str:
    """Return JSON in which placeholders are escaped."""
    literal = escape(held(value)) if isinstance(value, str) else [escape(held(word)) for word in value]
    return json_of(literal)


def _number(one: Field, value: str) -> float:
    try:
        number = float(value) if len(value) < 20 and value.isascii() else float("nan")
    except ValueError:
        number = float("nan")
    low, high = one.min if one.min is not None else 0.0, one.max if one.max is not None else 1e9
    if not low <= number <= high:
        raise wrong_value(one, value, f"a number from {_shown(low)} to {_shown(high)}")
    return number


def _shown(number: float) -> str:
    return str(int(number)) if number.is_integer() else str(number)


def wrong_value(one: Field, value: str, right: str) -> Refusal:
    """Return the refusal of a field's value. `right` says what would fit."""
    return Refusal(
        "invalid_value", f"{one.label}: {value[:60]!r} does not fit", hint=f"give {right}", field=one.name
    )


def some_of(names: Sequence[str]) -> str:
    """Return the names of templates for a line; of many, only the first."""
    rest = len(names) - NAMES_SHOWN
    return (
        ", ".join(names) if rest <= NAMES_SHOWN * 4 else f"{', '.join(names[:NAMES_SHOWN])} and {rest} more"
    )
