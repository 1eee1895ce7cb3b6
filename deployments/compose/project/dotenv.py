"""Read `.env` files and `env_file` by the rules of the compose specification."""

import re
from collections.abc import Mapping as Variables
from types import MappingProxyType

from deployments.compose.project.interpolation import InterpolationError, chain_variables, interpolate
from deployments.ensemble import limits

_EXPORT = re.compile(r"export[ \t]+")
_NAME = re.compile(r"([\w.\-\[\]]*)[ \t\f\v\xa0]*(?=([=:\n]|\Z))")
_BLANKS = " \t\f\v\x85\xa0"
_ESCAPE = re.compile(r"\\(?:([abfnrtv$\"\\])|0([0-7]{1,3}))")
_ESCAPES = dict(zip('abfnrtv"\\', '\a\b\f\n\r\t\v"\\', strict=True))
_NONE: Variables[str, str] = MappingProxyType({})


class DotenvSyntaxError(ValueError):
    """A line is no assignment. `line` counts from 1."""

    def __init__(self, line: int, message: str, hint: str = "") -> None:
        super().__init__(message)
        self.line = line
        self.hint = hint


def read_dotenv(
    text: str, environ: Variables[str, str] = _NONE, missing: set[str] | None = None
) -> dict[str, str]:
    """Return the variables of a `.env` file. Raise DotenvSyntaxError.

    Values may name variables of `environ`, which come first, and earlier ones of the file. Names without a value are
    added to `missing`. A name without `=` takes its value from `environ`.
    """
    text = text.removeprefix("\ufeff").replace("\r\n", "\n").replace("\r", "\n")
    assignments: dict[str, str] = {}
    variables = chain_variables(environ, assignments)
    position = begun = characters = 0
    line = 1
    while (position := _skip_to_assignment(text, position)) < len(text):
        line, begun = line + text.count("\n", begun, position), position
        if export := _EXPORT.match(text, position):
            position = export.end()
        name = _NAME.match(text, position)
        if name is None:
            raise _build_name_error(text, position, line)
        key, sign = name[1], name[2]
        if sign not in ("=", ":"):
            if key in environ:
                assignments[key] = environ[key]
            position = name.end()
            continue
        value, position = _read_value(text, name.end() + 1, line, variables, missing)
        assignments[key] = value
        characters += len(value)
        if characters > limits.FILE_VARIABLES.most:
            raise DotenvSyntaxError(line, limits.FILE_VARIABLES.exceeded_message, "mount long texts as files")
    return assignments


def read_raw_env_file(text: str, environ: Variables[str, str] = _NONE) -> dict[str, str]:
    """Return the variables of a file in the format `raw`: quotes, dollar signs and comments belong to the values."""
    assignments: dict[str, str] = {}
    for number, line in enumerate(text.removeprefix("\ufeff").replace("\r\n", "\n").split("\n"), 1):
        line = line.lstrip(_BLANKS)
        if not line or line.startswith("#"):
            continue
        key, equals, value = line.partition("=")
        if not key or any(letter.isspace() for letter in key):
            raise DotenvSyntaxError(number, f"{key[:60]!r} is no name of a variable", "write NAME=VALUE")
        if equals or key in environ:
            assignments[key] = value if equals else environ[key]
    return assignments


def _skip_to_assignment(text: str, position: int) -> int:
    """Return where the next assignment begins, behind blanks, empty lines and comments."""
    while position < len(text):
        if text[position] == "#":
            end = text.find("\n", position)
            position = len(text) if end < 0 else end
        elif not text[position].isspace():
            break
        else:
            position += 1
    return position


def _build_name_error(text: str, position: int, line: int) -> DotenvSyntaxError:
    shown = text[position : position + 60].partition("\n")[0]
    before, equals, _ = shown.partition("=")
    if equals and " " in before.strip():
        return DotenvSyntaxError(line, f"the name {before.strip()!r} has a blank", "write NAME=VALUE")
    return DotenvSyntaxError(
        line, f"{shown!r} is no assignment", "write NAME=VALUE, or begin a comment with #"
    )


def _read_value(
    text: str, position: int, line: int, variables: Variables[str, str], missing: set[str] | None
) -> tuple[str, int]:
    """Return the value that begins at `position`, and where the text goes on behind it."""
    while position < len(text) and text[position] in _BLANKS:
        position += 1
    quote = text[position : position + 1]
    if quote in ("'", '"'):
        end = _find_closing_quote(text, position + 1, quote)
        if end < 0:
            hint = "close it, or put the whole value between quotes of the other kind"
            raise DotenvSyntaxError(line, f"the quote {quote} is not closed", hint)
        value = text[position + 1 : end].replace(f"\\{quote}", quote)
        if quote == "'":
            return value, end + 1
        return _interpolate_value(_ESCAPE.sub(_decode_escape, value), variables, missing, line), end + 1
    end = text.find("\n", position)
    end = len(text) if end < 0 else end
    value = text[position:end].partition(" #")[0].rstrip()
    # A comment begins behind a blank: `A=#1` is a value, `A= #1` is none.
    commented = value.startswith("#") and text[position - 1] in _BLANKS
    return _interpolate_value("" if commented else value, variables, missing, line), end


def _find_closing_quote(text: str, position: int, quote: str) -> int:
    """Return the place of the closing quote, or -1. A backslash before a quote keeps it open."""
    while position < len(text):
        if text[position] == "\\":
            position += 1
        elif text[position] == quote:
            return position
        position += 1
    return -1


def _decode_escape(match: re.Match[str]) -> str:
    if match[2]:
        return chr(int(match[2], 8) & 0xFF)
    # Variables are replaced afterwards: a literal dollar sign is written twice for that.
    return "$$" if match[1] == "$" else _ESCAPES[match[1]]


def _interpolate_value(
    value: str, variables: Variables[str, str], missing: set[str] | None, line: int
) -> str:
    try:
        return interpolate(value, variables, set() if missing is None else missing)
    except InterpolationError as error:
        raise DotenvSyntaxError(line, str(error), "in single quotes a value is taken as it is") from None
