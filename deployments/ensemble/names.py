"""The patterns of names: hosts, images, environment variables, volumes."""

import re

_LABEL = r"[A-Za-z0-9](?:[A-Za-z0-9-]{0,61}[A-Za-z0-9])?"
HOST_NAME = re.compile(rf"{_LABEL}(?:\.{_LABEL})*")
LABEL = re.compile(_LABEL)
NODE_NAME = re.compile(r"[A-Za-z0-9](?:[A-Za-z0-9_-]{0,61}[A-Za-z0-9])?")
VARIABLE = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")
# An engine accepts more names of variables than a shell, such as discovery.type.
ENVIRONMENT = re.compile(r"[^=\s\x00]+")
# Names in a container network may have an underscore, unlike host names.
ALIAS = re.compile(r"[A-Za-z0-9_](?:[A-Za-z0-9_.-]{0,251}[A-Za-z0-9_])?")
# A secret of a team has the team before its name: organisation/team/NAME.
SECRET = re.compile(r"(?:[A-Za-z0-9][A-Za-z0-9._-]{0,63}/){0,2}[A-Za-z0-9_][A-Za-z0-9_.-]{0,99}")
VOLUME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]*")
_COMPONENT = r"[a-z0-9]+(?:(?:\.|_{1,2}|-+)[a-z0-9]+)*"
_IMAGE = re.compile(
    rf"(?:{_LABEL}(?:\.{_LABEL})*(?::[0-9]{{1,5}})?/)?"
    rf"{_COMPONENT}(?:/{_COMPONENT})*"
    r"(?::[A-Za-z0-9_][A-Za-z0-9_.-]{0,127})?"
    r"(?:@[A-Za-z][A-Za-z0-9]*:[0-9a-fA-F]{32,128})?"
)
MAX_HOST_NAME = 253
MAX_LABEL = 63
MAX_IMAGE = 512


def is_host_name(text: str) -> bool:
    """Return whether `text` is a host name: labels of 1-63 letters, digits and inner hyphens, joined by dots."""
    return len(text) <= MAX_HOST_NAME and HOST_NAME.fullmatch(text) is not None


def is_image(text: str) -> bool:
    """Return whether `text` names an image: registry/name:tag, also with a digest."""
    return len(text) <= MAX_IMAGE and _IMAGE.fullmatch(text) is not None


def format_replica_name(name: str, number: int) -> str:
    """Return the name of a copy: `web-2` for `web`, and `shop-2.example` for `shop.example`."""
    first, dot, rest = name.partition(".")
    return f"{first[: MAX_LABEL - 1 - len(str(number))]}-{number}{dot}{rest}"


def strip_replica_number(name: str) -> str:
    """Return the name of a copy without its number."""
    return re.sub(r"^([^.]+)-[0-9]+(?=\.|$)", r"\1", name)
