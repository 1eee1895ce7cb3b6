"""JSON exactly as Go's encoding/json (1.19) writes and reads it.

Signatures cover the re-serialised form of a message, so every byte counts: members in the order of the
struct, no blanks, `<`, `>`, `&`, U+2028 and U+2029 escaped, control characters as `\\u00xx` except `\\n`,
`\\r`, `\\t`, byte strings as padded base64, other text as raw UTF-8.

A Go string may hold bytes that are not UTF-8; Go writes each of them as the six characters `\\ufffd`. Here
such a byte is a lone surrogate in a `str` (the `surrogateescape` convention).

Reading refuses bytes that are not UTF-8, while Go would replace them. Go's encoder never writes such bytes, so no site
that follows the protocol is refused. The escape of half a surrogate pair (`\\ud800`) is valid UTF-8 and is read as
U+FFFD, as in Go. The signature of such a text covers what Go writes after reading it, with U+FFFD in place of the
escape. Keeping the escape would break the signature, and refusing it would refuse messages that the original accepts.
"""

import json
import re
from binascii import Error as Base64Error
from binascii import a2b_base64, b2a_base64
from collections.abc import Mapping
from typing import Any

from capabilities.rules.refusal import Refusal

UINT64_MAX = (1 << 64) - 1
INT64_MAX = (1 << 63) - 1  # the largest number that a database column can hold
# `json` reads more levels than recursive Python code can visit.
DEPTH_MAX = 900

_special = re.compile('[\x00-\x1f"\\\\<>&\u2028\u2029\ud800-\udfff]')
_surrogate = re.compile("[\ud800-\udfff]")
_search = _special.search
_SHORT = {'"': '\\"', "\\": "\\\\", "\n": "\\n", "\r": "\\r", "\t": "\\t"}


class InvalidJsonError(Refusal, ValueError):
    """The bytes are not JSON, or do not have the expected structure; `detail` says where."""

    def __init__(self, detail: str, hint: str = "") -> None:
        Refusal.__init__(self, "invalid_message", detail, hint=hint)


def _escape_match(match: re.Match[str]) -> str:
    char = match.group()
    short = _SHORT.get(char)
    if short is not None:
        return short
    return "\\ufffd" if "\ud800" <= char <= "\udfff" else f"\\u{ord(char):04x}"


def quote(text: str) -> str:
    """Return `text` as a JSON string literal, quotes included."""
    if _search(text) is None:
        return f'"{text}"'
    return f'"{_special.sub(_escape_match, text)}"'


def quote_bytes(data: bytes) -> str:
    """Return `data` as a JSON string literal in base64, quotes included."""
    return f'"{b2a_base64(data, newline=False).decode("ascii")}"'


def dumps(value: Any) -> str:
    """Return `value` (mappings in insertion order, sequences, str, bytes, int, bool, None) as Go's JSON.

    Raises TypeError for other types, including floats, which the wire formats do not use.
    """
    if value is None:
        return "null"
    if isinstance(value, str):
        return quote(value)
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, int):
        return str(int(value))
    if isinstance(value, bytes):
        return quote_bytes(value)
    if isinstance(value, Mapping):
        return "{" + ",".join([f"{quote(key)}:{dumps(item)}" for key, item in value.items()]) + "}"
    if isinstance(value, list | tuple):
        return "[" + ",".join([dumps(item) for item in value]) + "]"
    raise TypeError(f"the wire formats have no {type(value).__name__}")


def dumpb(value: Any) -> bytes:
    """Return `dumps(value)` as bytes."""
    return dumps(value).encode()


def replace_surrogates(text: str) -> str:
    """Return `text` with each byte that is not UTF-8 replaced by U+FFFD, as a reader would see it."""
    return text if text.isascii() else _surrogate.sub("\ufffd", text)


def _decode_utf8(data: bytes) -> str:
    try:
        return data.decode()
    except UnicodeDecodeError as error:
        detail = f"not UTF-8: {error.reason} at byte {error.start} (0x{data[error.start]:02x})"
        raise InvalidJsonError(detail, "JSON is UTF-8; send other bytes as base64.") from None


def _replace_nested_surrogates(value: Any) -> Any:
    if isinstance(value, str):
        return _surrogate.sub("\ufffd", value)
    if isinstance(value, list):
        return [_replace_nested_surrogates(item) for item in value]
    if isinstance(value, dict):
        return {
            _surrogate.sub("\ufffd", key): _replace_nested_surrogates(item) for key, item in value.items()
        }
    return value


def _reject_constant(name: str) -> Any:
    raise ValueError(f"{name} is not JSON")


def _parse_finite_float(text: str) -> float:
    number = float(text)
    if number in (float("inf"), float("-inf")):
        raise ValueError(f"{text[:40]} is out of range")
    return number


def _require_unique_keys(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    fields = dict(pairs)
    if len(fields) != len(pairs):
        # JSON readers differ in which of the two they use, so one could check another value than the next one uses.
        seen: set[str] = set()
        for name, _ in pairs:
            if name in seen:
                raise InvalidJsonError(f"the name {name[:40]!r} is given twice", "Give it once.")
            seen.add(name)
    return fields


_decode = json.JSONDecoder(
    parse_constant=_reject_constant, parse_float=_parse_finite_float, object_pairs_hook=_require_unique_keys
).decode


def require_bounded_depth(value: Any) -> None:
    """Raise RecursionError, as the parser does at its own limit, if a JSON value has more than DEPTH_MAX levels."""
    level = [value]
    for _ in range(DEPTH_MAX + 1):
        containers = [item for item in level if isinstance(item, (dict, list))]
        if not containers:
            return
        level = []
        for container in containers:
            level.extend(container.values() if isinstance(container, dict) else container)
    raise RecursionError(f"more than {DEPTH_MAX} levels")


def loads(data: bytes, *, max_bytes: int) -> Any:
    """Return the JSON value in `data`, which has at most `max_bytes` bytes. Raises InvalidJsonError."""
    if len(data) > max_bytes:
        raise InvalidJsonError(f"{len(data)} bytes of JSON, {max_bytes} are allowed", "Send less at a time.")
    text = _decode_utf8(data)
    try:
        value = _decode(text)
        if len(data) > 2 * DEPTH_MAX:
            require_bounded_depth(value)
        # Only \ud8xx escapes give surrogates. Searching for an escape is faster than visiting every value.
        if b"\\u" in data:
            value = _replace_nested_surrogates(value)
    except RecursionError:
        raise InvalidJsonError("the JSON is nested too deeply") from None
    except InvalidJsonError:
        raise
    except ValueError as error:
        raise InvalidJsonError(f"not JSON: {error}") from None
    return value


def read_json_fields(value: Any, field_names: frozenset[str], where: str) -> dict[str, Any]:
    """Return the object `value` with the names in `field_names`, which are compared without case. Drop other members.

    Raises InvalidJsonError if `value` is not an object, or if it has a member twice in different case.
    """
    if type(value) is not dict:
        raise InvalidJsonError(f"{where}: an object is needed, {describe_json_type(value)} was given")
    if field_names.issuperset(value):
        return value
    fields: dict[str, Any] = {}
    for name, item in value.items():
        folded = name if name in field_names else name.casefold()
        if folded in field_names:
            if folded in fields:
                raise InvalidJsonError(f"{where}.{folded} is given twice", "Names are compared without case.")
            fields[folded] = item
    return fields


def describe_json_type(value: Any) -> str:
    """Return the JSON name of `value`'s type, for messages."""
    names = {dict: "an object", list: "a list", str: "a string", bool: "a boolean", type(None): "null"}
    return names.get(type(value), "a number")


def read_json_string(value: Any, where: str) -> str:
    """Return a string member; empty if it is missing or null."""
    if type(value) is str:
        return value
    if value is None:
        return ""
    raise InvalidJsonError(f"{where}: a string is needed, {describe_json_type(value)} was given")


def read_json_strings(value: Any, where: str) -> tuple[str, ...]:
    """Return a list of strings; empty if it is missing or null."""
    if value is None:
        return ()
    if type(value) is not list:
        raise InvalidJsonError(f"{where}: a list of strings is needed, {describe_json_type(value)} was given")
    for item in value:
        if type(item) is not str:
            raise InvalidJsonError(
                f"{where}: a list of strings is needed, it holds {describe_json_type(item)}"
            )
    return tuple(value)


def read_json_uint64(value: Any, where: str) -> int:
    """Return an unsigned 64-bit number; 0 if it is missing or null."""
    if type(value) is int and 0 <= value <= UINT64_MAX:
        return value
    if value is None:
        return 0
    raise InvalidJsonError(
        f"{where}: an integer from 0 to {UINT64_MAX} is needed", "Write it without quotes, point or exponent."
    )


def read_storable_int(value: Any) -> int | None:
    """Return `value` if it is an integer from 0 to the largest that a database can hold, else None."""
    return value if type(value) is int and 0 <= value <= INT64_MAX else None


def read_json_bytes(value: Any, where: str) -> bytes | None:
    """Return the bytes of a base64 member; None if it is missing or null."""
    if value is None:
        return None
    if type(value) is not str:
        raise InvalidJsonError(f"{where}: base64 is needed, {describe_json_type(value)} was given")
    try:
        return a2b_base64(value, strict_mode=True)
    except (Base64Error, ValueError) as error:
        raise InvalidJsonError(
            f"{where}: not base64: {error}", "Use the standard alphabet with padding."
        ) from None
