"""Find and resolve the marks `{{ name }}` and the placeholders `${source:key}` in ensembles.

Templates contain `{{ name }}` marks for the values of a form. Within a text such braces are text; in the place of a
whole value YAML reads them as a map, and the parser reports them. The command line resolves `${..}` placeholders, and
the parser reports each one that is left. `$${` means a literal `${`.

`${secret:name}` stays in the ensemble: only the node that starts the container gets the value.

The caller provides the sources: `env`, which is also the default, `file` and `folder`, relative to the ensemble's
folder. A value may contain placeholders itself; they are resolved too, a limited number of times. Values become quoted
scalars, so that they cannot change the document's structure. Comments and line numbers stay.
"""

import functools
import json
import re
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

import yaml

from capabilities.config.numbers import NUMBERS
from capabilities.rules.product import DMS
from deployments.ensemble import limits
from deployments.ensemble.problems import ProblemReport, SourcePosition
from deployments.ensemble.text.scalars import NotFiniteError, resolve_scalar
from deployments.formats.repository import is_repository_address

# `{{ end }}` and `{{ else }}` close blocks of Go templates, which commands such as `docker inspect -f` take.
_BRACES = re.compile(r"\{\{[ \t]*(?!(?:end|else)\b)([A-Za-z_][A-Za-z0-9_.-]*)[ \t]*\}\}")
_DOLLAR = re.compile(r"\{\$([A-Za-z_][A-Za-z0-9_]*)\}")
PLACEHOLDER = re.compile(r"(?<!\$)\$\{(?!secret:)([^{}\n]*)\}")
SECRET = re.compile(r"(?<!\$)\$\{secret:([^{}\n]*)\}")
# A text of a compose file has these around the name of a secret: no text from outside contains lone surrogates.
SECRET_DELIMITERS = ("\udc00", "\udc01")
_COMMENT = re.compile(r"(?:^|\s)#.*")

MessageAndHint = tuple[str, str]


def _describe_unfilled_mark(shown: str, name: str) -> MessageAndHint:
    return (
        f"the mark {shown} is not filled in",
        f"put the value of {name} in its place, or quotes around a text",
    )


def find_unfilled_mark(text: str, index: int) -> MessageAndHint | None:
    """Return message and hint if a mark begins exactly at `index`."""
    for pattern in (_BRACES, _DOLLAR):
        if match := pattern.match(text, index):
            return _describe_unfilled_mark(match[0], match[1])
    return None


def find_unresolved_placeholder(text: str) -> MessageAndHint | None:
    """Return message and hint if the scalar's `text` contains an unresolved placeholder."""
    if match := PLACEHOLDER.search(text):
        return (
            f"the placeholder {match[0][:80]} is not resolved",
            f"the command line resolves it ({DMS} deploy -f FILE); for a literal write $${{...}}",
        )
    return None


def escape_placeholders(text: str) -> str:
    """Return `text` as an ensemble has to write it. Only a secret between the signs `SECRET_DELIMITERS` remains one."""
    return text.replace("${", "$${").replace(SECRET_DELIMITERS[0], "${").replace(SECRET_DELIMITERS[1], "}")


def protect_secret_references(text: str) -> str:
    """Return a text that a person has typed with the signs `SECRET_DELIMITERS` around each `${secret:NAME}`."""
    return SECRET.sub(lambda match: f"{SECRET_DELIMITERS[0]}secret:{match[1]}{SECRET_DELIMITERS[1]}", text)


def escape_request_placeholders(fields: Mapping[str, object]) -> dict[str, Any]:
    """Return the members of a request with each `${..}` as text. Secrets and `$${` mean what they do in files."""
    return dict(json.loads(PLACEHOLDER.sub(r"$\g<0>", json.dumps(fields))))


def unescape_placeholders(text: str) -> str:
    """Return `text` with `$${` as `${`."""
    return text.replace("$${", "${")


def list_unfilled_marks(text: str) -> list[tuple[SourcePosition, str, str]]:
    """Return the template marks outside comments, for a document that is no valid YAML because of them."""
    marks = []
    for number, line in enumerate(text.splitlines(), 1):
        if "{{" not in line and "{$" not in line:
            continue
        line = _COMMENT.sub("", line)
        for pattern in (_BRACES, _DOLLAR):
            for match in pattern.finditer(line):
                marks.append(
                    (SourcePosition(number, match.start() + 1), *_describe_unfilled_mark(match[0], match[1]))
                )
    return marks[:200]


PlaceholderSource = Callable[[str], str | None]
# Letters, so that YAML takes it for a text.
UNPACKED = "f" * 64
_ESCAPED = re.compile("[\x7f-\x9f\u2028\u2029\ufeff]")


class UnresolvedPlaceholderError(ValueError):
    """A placeholder has no value. The message says which one and why."""


class _ResolvedTooLargeError(UnresolvedPlaceholderError):
    """The values of the placeholders do not fit into an ensemble."""


class _Resolver:
    """Replaces the placeholders of one document. It counts each value before it puts it in."""

    def __init__(self, sources: Mapping[str, PlaceholderSource], max_bytes: int) -> None:
        self._sources = {name: functools.cache(source) for name, source in sources.items()}
        self._max_bytes = max_bytes
        self._inserted = 0

    def resolve(self, text: str) -> str:
        """Return `text` with every placeholder replaced. Raise UnresolvedPlaceholderError if one has no value."""
        for _ in range(limits.PLACEHOLDER_ROUNDS.most):
            text = PLACEHOLDER.sub(self._substitute_match, text)
            if PLACEHOLDER.search(text) is None:
                return text
        raise UnresolvedPlaceholderError(f"{limits.PLACEHOLDER_ROUNDS.exceeded_message}; is there a cycle?")

    def _substitute_match(self, match: re.Match[str]) -> str:
        value = _look_up_value(match[1], self._sources)
        self._inserted += len(value)
        if self._inserted > self._max_bytes:
            raise _ResolvedTooLargeError(
                f"the resolved text is too large: more than {self._max_bytes >> 10} KiB"
            )
        return value


def _look_up_value(body: str, sources: Mapping[str, PlaceholderSource]) -> str:
    head, has_default, default = body.partition(":-")
    expression = head.partition("|")[0].strip()
    name, colon, key = expression.partition(":")
    if not colon:
        name, key = "env", expression
    source = sources.get(name)
    if source is None:
        raise UnresolvedPlaceholderError(
            f"unknown source {name[:40]!r} in ${{{body[:80]}}}; known: {', '.join(sorted(sources))}"
        )
    value = source(key) if key else None
    if value:
        return value
    if has_default:
        return default
    what = {
        "env": "environment variable is unset or empty",
        "file": "file is missing or empty",
        "folder": "file or folder is missing",
    }
    raise UnresolvedPlaceholderError(
        f"failed to resolve ${{{body[:80]}}}: the {what.get(name, 'value is missing')}"
    )


def resolve_placeholders(
    text: str,
    report: ProblemReport,
    sources: Mapping[str, PlaceholderSource],
    *,
    max_bytes: int = NUMBERS.ensemble_max_bytes,
) -> str:
    """Return the document with the placeholders of its scalars replaced; `report` gets those without a value.

    A text that is no YAML is returned unchanged, because parsing it reports what is wrong.
    """
    if "${" not in text or PLACEHOLDER.search(text) is None:
        return text
    pieces: list[str] = []
    done = depth = 0
    resolver = _Resolver(sources, max_bytes)
    try:
        for event in yaml.parse(text, Loader=yaml.CSafeLoader):
            depth += isinstance(event, yaml.CollectionStartEvent) - isinstance(event, yaml.CollectionEndEvent)
            if depth > NUMBERS.ensemble_max_depth:
                return text  # YAML's scanner takes square time for deep brackets
            if event.__class__ is not yaml.ScalarEvent or PLACEHOLDER.search(event.value) is None:
                continue
            start: Any = event.start_mark
            end: Any = event.end_mark
            try:
                value = resolver.resolve(event.value)
                value.encode("utf-8")
            except _ResolvedTooLargeError as error:
                hint = "let large files travel with ${folder:PATH}"
                report.error("", SourcePosition(start.line + 1, start.column + 1), str(error), hint)
                return text
            except UnresolvedPlaceholderError as error:
                hint = "set it, give a default as ${name:-default}, or write $${...} for a literal"
                report.error("", SourcePosition(start.line + 1, start.column + 1), str(error), hint)
                continue
            except UnicodeEncodeError:
                report.error(
                    "",
                    SourcePosition(start.line + 1, start.column + 1),
                    "the resolved value is no UTF-8 text",
                )
                continue
            anchor = f"&{event.anchor} " if event.anchor else ""
            pieces += [
                text[done : start.index],
                anchor,
                _format_scalar(event, value),
                "\n" * (end.line - start.line),
            ]
            done = end.index
    except yaml.YAMLError:
        return text
    return "".join(pieces) + text[done:]


def _format_scalar(event: Any, value: str) -> str:
    """Return the value as a scalar: bare if a bare placeholder became a number or truth value, else in quotes."""
    if event.style in (None, "") and event.implicit[0]:
        try:
            if not isinstance(resolve_scalar(value), str | None):
                return value
        except NotFiniteError:
            pass
    quoted = json.dumps(value, ensure_ascii=False)
    return _ESCAPED.sub(lambda match: f"\\u{ord(match[0]):04x}", quoted)


def build_placeholder_sources(
    folder: Path, environ: Mapping[str, str], packed: PlaceholderSource | None = None
) -> dict[str, PlaceholderSource]:
    """Return the command line's sources: `environ`, files relative to `folder` up to 1 MiB, and folders that travel.

    `packed` returns the digest of such a folder. Without it, the value only has the form of a digest.
    """

    def read_file(key: str) -> str | None:
        try:
            with (folder / key).open("rb") as stream:
                data = stream.read(NUMBERS.ensemble_max_bytes + 1)
        except FileNotFoundError, NotADirectoryError, ValueError:
            return None
        except OSError as error:
            # A default stands for a missing file, and must not hide one that is there.
            raise UnresolvedPlaceholderError(
                f"the file {key[:80]} cannot be read: {error.strerror}"
            ) from None
        if len(data) > NUMBERS.ensemble_max_bytes:
            raise _ResolvedTooLargeError(
                f"the file {key[:80]} is larger than {NUMBERS.ensemble_max_bytes >> 10} KiB"
            )
        try:
            return data.decode("utf-8").removesuffix("\n")
        except UnicodeDecodeError:
            raise UnresolvedPlaceholderError(f"the file {key[:80]} is no UTF-8 text") from None

    def find_dummy_digest(key: str) -> str | None:
        return UNPACKED if is_repository_address(key) or (folder / key).exists() else None

    return {"env": environ.get, "file": read_file, "folder": packed or find_dummy_digest}
