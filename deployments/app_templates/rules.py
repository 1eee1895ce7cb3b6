"""Templates: an ensemble with marks such as `{{ image }}`, and a form with a field for each mark.

`fill` writes the ensemble for the values of the form. `read` finds the values in such a text again, so people can
change either side. A line whose mark is empty is left out. Values become JSON, which YAML reads as the same text or
number, so that no value changes the structure.

`NAME.form.json` has a `name`, a `description`, a `group` for the gallery, and `fields` by mark. A field has a `label`
and a `type` (see `Kind`). Its `default` is written as in an ensemble, while an `example` is only a hint in the empty
field. A `gpus` field can have `"requires": {"min_cuda": "12"}`, which applies while `image` has its default.
"""

import json
import re
import shlex
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import StrEnum
from typing import Any, Final

from capabilities.rules.refusal import Refusal
from deployments.app_templates.compose.header import TemplateHeader
from deployments.ensemble.limits import split_shell_command
from deployments.ensemble.text.command import ShellOperatorError, split_plain_command
from deployments.ensemble.text.editing import dump_yaml_safe_json
from deployments.ensemble.text.placeholders import (
    escape_placeholders,
    protect_secret_references,
    unescape_placeholders,
)
from deployments.ensemble.text.shorthand import COUNT_MAX, EXAMPLES, ShorthandError, format_gpus, parse_gpus
from deployments.formats.entries import is_digest

MARK: Final = re.compile(r"\{\{ ?(\w+) ?\}\}")
# The categories of fields: those that a size fills in, and those that the page shows under "More options".
RESOURCES: Final = "resources"
MORE: Final = "more"
IMAGE: Final = "image"
NAMES_SHOWN: Final = 3
# The value that every form has for an uploaded folder, and the lines that bring it.
FOLDER: Final = "folder"
FOLDER_ITEM: Final = re.compile(r"^ +- \{path: /work, bundle: (\w+), read_only: false\}$", re.MULTILINE)
# The same for datasets, as words of the form `NAME:/path`. No mark can have this name.
DATASETS: Final = "mounted-datasets"
DATASET_ITEM: Final = re.compile(r'^ +- (\{"dataset": .*\})$', re.MULTILINE)
READ_ONLY_SUFFIX: Final = ":ro"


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
    # `NAME:/path[:ro]` for each volume, as words in a shell.
    MOUNTS = "mounts"
    # The name of a volume, and that of a secret. The page suggests those that the person has.
    VOLUME = "volume"
    SECRET = "secret"  # noqa: S105
    # The name of a secret that takes the place of a generated one.
    GENERATED = "generated"


@dataclass(frozen=True, slots=True, kw_only=True)
class TemplateField:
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
    fields: tuple[TemplateField, ...] = field(default=())
    group: str = ""
    head: TemplateHeader | None = None
    catalogue: str = ""
    commit: str = ""
    coolify: bool = False

    @property
    def generated(self) -> list[str]:
        """The variables for which the site generates secrets."""
        return [form_field.name for form_field in self.fields if form_field.kind is Kind.GENERATED]

    @property
    def defaults(self) -> dict[str, str]:
        """The values with which the form begins."""
        return {form_field.name: form_field.default for form_field in self.fields}

    @property
    def samples(self) -> dict[str, str]:
        """Values with which the template is complete: the defaults, and examples for what is required."""
        return {
            form_field.name: form_field.default or (form_field.example if form_field.required else "")
            for form_field in self.fields
        }


def parse_template(name: str, text: str, form: Mapping[str, Any]) -> Template:
    """Return the template of a pair of files. Raise Refusal if they do not belong together."""
    declarations = form.get("fields")
    if not isinstance(declarations, Mapping) or not all(
        isinstance(declaration, Mapping) for declaration in declarations.values()
    ):
        raise Refusal("invalid_template", f"{name}: the form has no map `fields` of fields")
    fields = tuple(
        _parse_field(f"{name}: {key}", str(key), declaration) for key, declaration in declarations.items()
    )
    marks = set(MARK.findall(text))
    if undeclared := sorted(marks - {form_field.name for form_field in fields}):
        raise Refusal("invalid_template", f"{name}: the form has no field for {', '.join(undeclared)}")
    about = str(form.get("description") or "")
    title, group = str(form.get("name") or name), str(form.get("group") or "").lower()
    return Template(name=name, title=title, about=about, text=text, fields=fields, group=group)


def _parse_field(where: str, name: str, declaration: Mapping[str, Any]) -> TemplateField:
    try:
        kind = Kind(str(declaration.get("type") or Kind.TEXT))
        limits = {
            key: float(declaration[key]) for key in ("min", "max", "step") if declaration.get(key) is not None
        }
        options = tuple(map(str, declaration.get("options") or ()))
        requires = tuple(
            (str(key), str(value)) for key, value in dict(declaration.get("requires") or {}).items()
        )
    except (ValueError, TypeError, OverflowError) as error:
        raise Refusal("invalid_template", f"{where}: {error}", hint=f"types: {', '.join(Kind)}") from error
    default = declaration.get("default")
    return TemplateField(
        name=name,
        label=str(declaration.get("label") or name),
        kind=kind,
        default="" if default is None else unescape_placeholders(str(default)),
        example=str(declaration.get("example") or ""),
        description=str(declaration.get("description") or ""),
        category=str(declaration.get("category") or ""),
        required=bool(declaration.get("required")),
        options=options,
        requires=requires,
        **limits,
    )


def render_template(template: Template, values: Mapping[str, str]) -> str:
    """Return the ensemble with these values. Raise Refusal `invalid_value` that names the field."""
    fields = template.fields
    if values.get(IMAGE, "").strip() != template.defaults.get(IMAGE, ""):
        fields = tuple(replace(form_field, requires=()) for form_field in fields)
    written = {
        form_field.name: render_field_value(form_field, values.get(form_field.name, ""))
        for form_field in fields
    }
    lines, has_files = [], False
    for line in _split_lines(template.text):
        names = MARK.findall(line)
        if names and not any(written[name] for name in names):
            continue
        lines.append(
            MARK.sub(lambda mark, line=line: _format_replacement(line, mark, written[mark[1]]), line)  # type: ignore[misc]
        )
        if line.strip() == "execution:" and not has_files:
            lines += _format_file_lines(line, values)
            has_files = True
    return "\n".join(lines) + "\n"


def _format_file_lines(execution_line: str, values: Mapping[str, str]) -> list[str]:
    """Return the lines that bring an uploaded folder and datasets. static/dms/folder.js writes a folder alike."""
    datasets_field = TemplateField(name=DATASETS, label="Datasets")
    lines, items = [], []
    if is_digest(digest := values.get(FOLDER, "")):
        lines.append("working_directory: /work")
        items.append(f"{{path: /work, bundle: {digest}, read_only: false}}")
    for word in _split_shell_words(datasets_field, values.get(DATASETS, "")):
        name, _, path = word.partition(":/")
        if not (name and path.strip("/")):
            raise build_value_refusal(
                datasets_field, word, "the folder at which it is mounted, such as /data"
            )
        path = f"/{path.rstrip('/')}"
        items.append(f'{{"dataset": {_dump_escaped_json(name)}, "path": {_dump_escaped_json(path)}}}')
    if items:
        lines += ["files:", *(f"  - {item}" for item in items)]
    indent = " " * (len(execution_line) - len(execution_line.lstrip()) + 2)
    return [indent + line for line in lines]


def _extract_file_values(template: Template, text: str) -> tuple[str, dict[str, str]]:
    """Return the text without the lines of `_format_file_lines`, and the values that those stand for."""
    execution_line = next((line for line in _split_lines(template.text) if line.strip() == "execution:"), "")
    values = {FOLDER: folder[1]} if (folder := FOLDER_ITEM.search(text)) else {}
    try:
        if mounts := [json.loads(unescape_placeholders(item)) for item in DATASET_ITEM.findall(text)]:
            values[DATASETS] = shlex.join(f"{mount['dataset']}:{mount.get('path')}" for mount in mounts)
        block = "".join(f"{line}\n" for line in _format_file_lines(execution_line, values))
    except ValueError, RecursionError, Refusal:
        return text, {}
    return (text.replace(block, "", 1), values) if block in text else (text, {})


def extract_template_values(template: Template, text: str) -> dict[str, str] | None:
    """Return the values with which the template yields this text; None if none do.

    They include the digest of a folder that the page has uploaded, and the chosen datasets.
    """
    whole = "\n".join(_split_lines(text)) + "\n"
    text, file_values = _extract_file_values(template, whole)
    values = {form_field.name: "0" if form_field.kind is Kind.GPUS else "" for form_field in template.fields}
    text_lines = _split_lines(text)
    at = 0
    fields_by_name = {form_field.name: form_field for form_field in template.fields}
    for line in _split_lines(template.text):
        names = MARK.findall(line)
        captures = _match_line(line, text_lines[at]) if at < len(text_lines) else None
        if captures is None and names:
            continue  # a line whose marks are empty is not there
        if captures is None:
            return None
        at += 1
        for name, written in zip(names, captures, strict=True):
            value = _parse_field_value(fields_by_name[name], written)
            if value is None:
                return None
            values[name] = value
    values |= file_values
    try:
        return values if render_template(template, values) == whole else None
    except Refusal:
        return None


def _match_line(line: str, text_line: str) -> tuple[str, ...] | None:
    """Return what stands in a line in the place of each mark."""
    first, *others = MARK.split(line)[::2]
    if not others:
        return () if text_line == first else None
    *between, last = others
    if not (text_line.startswith(first) and text_line[len(first) :].endswith(last)):
        return None
    # A pattern with a group for each mark would try every way to cut a line that does not fit.
    rest, captures = text_line[len(first) : len(text_line) - len(last)], []
    for part in between:
        if (end := rest.find(part)) < 0:
            return None
        captures.append(rest[:end])
        rest = rest[end + len(part) :]
    return (*captures, rest)


def _format_replacement(line: str, mark: re.Match[str], written: str) -> str:
    """Return what replaces a mark. Within quotation marks, a text needs none of its own."""
    inside = line[: mark.start()].count('"') % 2
    return written[1:-1] if inside and written.startswith('"') else written


def render_field_value(form_field: TemplateField, value: str) -> str:
    """Return the value as a part of the ensemble; empty if there is none."""
    value = value.strip() if form_field.kind is not Kind.VARIABLES else value
    if not value:
        if form_field.required:
            raise Refusal("invalid_value", f"{form_field.label}: a value is required", field=form_field.name)
        return ""
    if form_field.kind is Kind.NUMBER:
        return _format_number(_parse_number(form_field, value))
    if form_field.kind is Kind.PORT:
        port = _parse_number(form_field, value)
        if not port.is_integer() or not 1 <= port <= 65_535:
            raise build_value_refusal(form_field, value, "a port from 1 to 65535")
        return json.dumps([int(port)])
    if form_field.kind is Kind.GPUS:
        return _write_gpus(form_field, value)
    if form_field.kind in (Kind.COMMAND, Kind.PATHS):
        return _dump_escaped_json(_split_shell_words(form_field, value))
    if form_field.kind is Kind.MOUNTS:
        return f"[{', '.join(_render_mount(form_field, word) for word in _split_shell_words(form_field, value))}]"
    if form_field.kind is Kind.VARIABLES:
        entries = [line.strip() for line in _split_lines(value) if line.strip()]
        for entry in entries:
            if "=" not in entry.lstrip("="):
                raise build_value_refusal(form_field, entry, "NAME=value, one a line")
        return _dump_escaped_json(entries) if entries else ""
    if form_field.kind is Kind.SELECT and value not in form_field.options:
        raise build_value_refusal(form_field, value, f"one of: {', '.join(form_field.options)}")
    return _dump_escaped_json(value)


def _write_gpus(gpu_field: TemplateField, value: str) -> str:
    try:
        gpus = parse_gpus(value)
    except ShorthandError as error:
        raise build_value_refusal(gpu_field, value, f"up to {COUNT_MAX} GPUs by {EXAMPLES}") from error
    _parse_number(gpu_field, str(len(gpus)))  # the template may limit their number
    return json.dumps([dict(gpu_field.requires) | gpu for gpu in gpus]) if gpus else ""


def _split_shell_words(form_field: TemplateField, value: str) -> list[str]:
    try:
        return split_plain_command(value) if form_field.kind is Kind.COMMAND else split_shell_command(value)
    except ShellOperatorError as error:
        raise Refusal(
            "invalid_value", f"{form_field.label}: {error}", hint=error.hint, field=form_field.name
        ) from error
    except ValueError as error:
        raise build_value_refusal(form_field, value, f"words as in a shell ({error})") from error


def _render_mount(form_field: TemplateField, word: str) -> str:
    name, _, path = word.removesuffix(READ_ONLY_SUFFIX).partition(":")
    if not name or "/" in name or not path.startswith("/") or ":" in path:
        raise build_value_refusal(
            form_field, word, "the name of a volume and its folder in the container, such as data:/data"
        )
    source, destination = _dump_escaped_json(name), _dump_escaped_json(path)
    mode = ', "read_only": true' if word.endswith(READ_ONLY_SUFFIX) else ""
    return f'{{"type": "local", "src": {source}, "mount_destination": {destination}{mode}}}'


def _parse_field_value(form_field: TemplateField, written: str) -> str | None:
    """Return the value of a field from its place in an ensemble; None if it is no such value."""
    if form_field.kind is Kind.NUMBER:
        return written
    written = unescape_placeholders(written)
    try:
        decoded = json.loads(written)
    except ValueError, RecursionError:
        # It stood within quotation marks.
        try:
            decoded = json.loads(f'"{written}"')
        except ValueError:
            return None
    if form_field.kind in (Kind.PORT, Kind.GPUS, Kind.COMMAND, Kind.VARIABLES, Kind.PATHS, Kind.MOUNTS):
        if not isinstance(decoded, list) or not decoded:
            return None
        if form_field.kind is Kind.GPUS:
            return format_gpus(decoded) if isinstance(decoded[0], dict) else None
        if form_field.kind is Kind.PORT:
            return str(decoded[0])
        if form_field.kind is Kind.MOUNTS and all(isinstance(item, dict) for item in decoded):
            decoded = [
                f"{item.get('src')}:{item.get('mount_destination')}{READ_ONLY_SUFFIX if item.get('read_only') else ''}"
                for item in decoded
            ]
        if not all(isinstance(word, str) for word in decoded):
            return None
        return "\n".join(decoded) if form_field.kind is Kind.VARIABLES else shlex.join(decoded)
    return decoded if isinstance(decoded, str) else str(written)


def _split_lines(text: str) -> list[str]:
    """Return the lines of a text. Browsers end them with two characters."""
    return text.replace("\r\n", "\n").removesuffix("\n").split("\n")


def _dump_escaped_json(value: str | list[str]) -> str:
    """Return JSON in which placeholders are escaped."""
    literal = (
        escape_placeholders(protect_secret_references(value))
        if isinstance(value, str)
        else [escape_placeholders(protect_secret_references(word)) for word in value]
    )
    return dump_yaml_safe_json(literal)


def _parse_number(form_field: TemplateField, value: str) -> float:
    try:
        number = float(value) if len(value) < 20 and value.isascii() else float("nan")
    except ValueError:
        number = float("nan")
    low, high = (
        form_field.min if form_field.min is not None else 0.0,
        form_field.max if form_field.max is not None else 1e9,
    )
    if not low <= number <= high:
        raise build_value_refusal(
            form_field, value, f"a number from {_format_number(low)} to {_format_number(high)}"
        )
    return number


def _format_number(number: float) -> str:
    return str(int(number)) if float(number).is_integer() else str(number)


def build_value_refusal(form_field: TemplateField, value: str, expected: str) -> Refusal:
    """Return the refusal of a field's value. `expected` says what would fit."""
    return Refusal(
        "invalid_value",
        f"{form_field.label}: {value[:60]!r} does not fit",
        hint=f"give {expected}",
        field=form_field.name,
    )


def summarize_template_names(names: Sequence[str]) -> str:
    """Return the names of templates for a line; of many, only the first."""
    rest = len(names) - NAMES_SHOWN
    return (
        ", ".join(names) if rest <= NAMES_SHOWN * 4 else f"{', '.join(names[:NAMES_SHOWN])} and {rest} more"
    )
