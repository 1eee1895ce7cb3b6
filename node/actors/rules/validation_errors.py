"""Pydantic's errors in plain words, without regular expressions and the names of Python types."""

import re
from typing import Final

from pydantic import ValidationError
from pydantic_core import ErrorDetails

_NAME: Final = "letters, digits, dots, - and _, beginning with a letter or digit"
# Each pattern of a request needs a description. A test fails if one is missing.
PATTERN_DESCRIPTIONS: Final = {
    r"^[A-Za-z0-9][A-Za-z0-9_.-]{0,127}$": f"up to 128 {_NAME}",
    r"^[A-Za-z0-9][A-Za-z0-9_.-]{0,127}$|^\.copy-[0-9a-f]{32}$": f"up to 128 {_NAME}",
    r"^[A-Za-z0-9][A-Za-z0-9_.-]{0,127}$|^\.copy-[0-9a-f]{32}$|^\.job-cache\.[0-9a-f]{16}$": f"up to 128 {_NAME}",
    r"^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$": f"up to 63 {_NAME}",
    r"^(?:[\w@+][\w.@+:-]{0,159}/)?[A-Za-z0-9][A-Za-z0-9._-]{0,62}$": f"NAME or OWNER/NAME, with up to 63 {_NAME}",
    r"^([A-Za-z0-9][A-Za-z0-9._-]*)?$": _NAME,
    r"^[A-Za-z0-9._+-]{1,40}$": "1 to 40 letters, digits, dots, +, - and _",
    r"^[A-Za-z0-9._:-]*$": "letters, digits, dots, colons, - and _",
    r"^[A-Za-z0-9._:-]{0,253}$": "a host name or an IP address",
    r"^[A-Za-z0-9_][A-Za-z0-9._-]{0,252}$": "a host name",
    r"^[0-9A-Za-z-]{8,64}$": "8 to 64 letters, digits and -",
    r"^[^\x00]*$": "text without the character U+0000",
    r"^/[^\x00]*$": "an absolute path",
    r"^[^\x00-\x1f\x7f]*$": "one line without control characters",
    r"^[!-~]*$": "ASCII text without spaces",
    r"^did:[!-~]+$": "a DID, which begins with did:",
    r"^DMS_\w+$": "the name of a variable that begins with DMS_",
    r"^[A-Za-z0-9+/=]*$": "Base64",
    r"^[A-Za-z0-9+/]{43}=$": "a key of 32 bytes in Base64",
    r"^([0-9a-f]{16})?$": "16 lowercase hexadecimal digits",
    r"^[0-9a-f]{1,64}$": "1 to 64 lowercase hexadecimal digits",
    r"^[0-9a-f]{32}$": "32 lowercase hexadecimal digits",
    r"^[0-9a-f]{64}$": "64 lowercase hexadecimal digits",
    r"^[0-9a-fA-F]{64}$": "64 hexadecimal digits",
    r"^[0-9a-fA-F]{128}$": "128 hexadecimal digits",
    r"^(sha256:[0-9a-f]{64}|sha512:[0-9a-f]{128})?$": "sha256: or sha512: and the checksum in lowercase hexadecimal",
    r"^(https?://[^\s/@]+(/\S*)?)?$": "an http:// or https:// address without a login",
    r"^(both|stdout|stderr)$": "both, stdout or stderr",
    r"^[A-Z][A-Z0-9]{1,9}$": "a currency in capitals, such as EUR",
    r"^([A-Z][A-Z0-9]{1,9})?$": "a currency in capitals, such as EUR",
    r"^[0-9]{1,12}(\.[0-9]{1,8})?$": "a number with at most 12 digits and 8 decimals, such as 0.05",
    r"^[0-9]{1,50}(\.[0-9]{1,8})?$": "a number with at most 8 decimals, such as 0.05",
}
_MESSAGES: Final = {
    "missing": "is required",
    "extra_forbidden": "is not a known field",
    "string_type": "must be text",
    "too_short": "has too few entries; the minimum is {min_length}",
    "too_long": "has too many entries; the maximum is {max_length}",
    "value_error": "{error}",
    **dict.fromkeys(("bool_type", "bool_parsing"), "must be true or false"),
    **dict.fromkeys(("list_type", "tuple_type", "set_type", "frozen_set_type"), "must be a list"),
    **dict.fromkeys(
        ("dict_type", "model_type", "model_attributes_type", "dataclass_type"), "must be an object"
    ),
    **dict.fromkeys(("int_type", "int_parsing", "int_from_float"), "must be a whole number"),
    **dict.fromkeys(("float_type", "float_parsing", "decimal_type", "decimal_parsing"), "must be a number"),
}
# For a field with several types, Pydantic adds the type that it has tried to the path.
_TYPE_LABEL: Final = re.compile(r"str|int|float|bool|decimal|constrained-\w+|[\w-]*\[.*\]")


def describe_validation_error(error: ErrorDetails) -> str:
    """Return what is wrong with a field, without the field's name."""
    context = error.get("ctx", {})
    if error["type"] == "string_pattern_mismatch":
        description = PATTERN_DESCRIPTIONS.get(context["pattern"])
        return f"must be {description}" if description else "has the wrong format"
    if message := _MESSAGES.get(error["type"]):
        return message.format_map(context)
    return re.sub(r"^(Input|String|Value) should", "must", error["msg"])


def format_error_path(error: ErrorDetails) -> str:
    """Return the path of the field that an error is about, such as `Ports.0.Public`."""
    steps = [str(step) for step in error["loc"]]
    unknown_field = [steps.pop()] if error["type"] == "extra_forbidden" else []
    return ".".join([step for step in steps if not _TYPE_LABEL.fullmatch(step)] + unknown_field)


def describe_first_error(error: ValidationError, document: str) -> str:
    """Return the first error with its field. An error that is about no field is about the `document`."""
    first = error.errors()[0]
    return f"{format_error_path(first) or document}: {describe_validation_error(first)}"
