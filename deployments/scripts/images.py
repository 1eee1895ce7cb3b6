"""Chooses the official Python image for a project."""

import re
from collections.abc import Mapping, Sequence
from typing import Final

from packaging.specifiers import InvalidSpecifier, SpecifierSet

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal

VERSION_FILE: Final = ".python-version"
# The first that a project allows counts. The default comes first: nearly all packages have wheels for it.
MINOR_VERSIONS: Final = (12, 13, 11, 14, 10, 15, 9, 8)
# An image without a patch number has the newest one.
NEWEST_PATCH: Final = 99
# The file may also name an environment of pyenv, such as 3.11.7/envs/lab.
_VERSION: Final = re.compile(r"(?<![0-9.])([23])\.([0-9]{1,2})")
_OTHER_INTERPRETER: Final = re.compile(r"pypy|graalpy|[0-9]t$|freethreaded")
_REQUEST: Final = re.compile(r"(?:c?python[@-]?)?3\.(?P<minor>[1-9][0-9]?)(?P<patch>\.[0-9]{1,2})?")


def choose_python_image(version_file: str, requires_python: str) -> str:
    """Return the image for the content of `.python-version`, and for the project's range. Raises Refusal."""
    minors = _read_minor_version(version_file) or MINOR_VERSIONS
    offered = f"{VERSION_FILE} names 3.{minors[0]}" if len(minors) == 1 else "scripts need 3.8 or later"
    return _choose_allowed_image(_list_tags(minors), requires_python, offered)


def choose_requested_image(request: str, requires_python: str) -> str:
    """Return the image for a version that the person has named, such as 3.11 or 3.11.7. Raises Refusal."""
    version = _REQUEST.fullmatch(request)
    if not version or int(version["minor"]) < min(MINOR_VERSIONS):
        raise _build_version_refusal(f"{request[:60]} is no version of CPython from 3.8 on, such as 3.11")
    tag = f"3.{version['minor']}{version['patch'] or ''}"
    tags = {tag: tag} if version["patch"] else _list_tags([int(version["minor"])])
    return _choose_allowed_image(tags, requires_python, f"you have asked for {tag}")


def _list_tags(minors: Sequence[int]) -> dict[str, str]:
    """Return the tags of these versions in the order of preference, each with the Python that it has."""
    tags = {f"3.{minor}": f"3.{minor}.{NEWEST_PATCH}" for minor in minors}
    return tags | {
        f"3.{minor}.{patch}": f"3.{minor}.{patch}" for minor in minors for patch in range(30, -1, -1)
    }


def _choose_allowed_image(tags: Mapping[str, str], requires_python: str, offered: str) -> str:
    try:
        allowed = SpecifierSet(requires_python)
    except InvalidSpecifier:
        detail = f"requires-python is {requires_python[:60]!r}, which is no range of versions"
        raise Refusal("invalid_dependencies", detail, hint='write it as in ">=3.11"') from None
    if tag := next((tag for tag, version in tags.items() if allowed.contains(version)), None):
        return f"python:{tag}"
    raise _build_version_refusal(f"the project requires Python {requires_python}, but {offered}")


def _read_minor_version(version_file: str) -> tuple[int, ...]:
    lines = (line.partition("#")[0].strip() for line in version_file.splitlines())
    request = next(filter(None, lines), "")
    version = _VERSION.search(request)
    is_too_old = version and (version[1] == "2" or int(version[2]) < min(MINOR_VERSIONS))
    if is_too_old or _OTHER_INTERPRETER.search(request):
        raise _build_version_refusal(
            f"{VERSION_FILE} names {request[:60]}, but scripts need CPython 3.8 or later"
        )
    return (int(version[2]),) if version else ()


def _build_version_refusal(detail: str) -> Refusal:
    hint = f"change the version, or name an image that has it: {DMS} run --image IMAGE train.py"
    return Refusal("unsupported_python", detail, hint=hint)
