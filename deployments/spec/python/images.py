"""Chooses the official Python image for a project."""

import re
from typing import Final

from packaging.specifiers import InvalidSpecifier, SpecifierSet

from capabilities.rules.refusal import Refusal

VERSION_FILE: Final = ".python-version"
# The first that a project allows counts. The default comes first: nearly all packages have wheels for it.
MINOR_VERSIONS: Final = (12, 13, 11, 14, 10, 15, 9, 8)
# An image without a patch number has the newest one.
NEWEST_PATCH: Final = 99
# The file may also name an environment of pyenv, such as 3.11.7/envs/lab.
_VERSION: Final = re.compile(r"(?<![0-9.])([23])\.([0-9]{1,2})")
_OTHER_INTERPRETER: Final = re.compile(r"pypy|graalpy|[0-9]t$|freethreaded")


def choose_python_image(version_file: str, requires_python: str) -> str:
    """Return the image for the content of `.python-version`, and for the project's range. Raises Refusal."""
    try:
        allowed = SpecifierSet(requires_python)
    except InvalidSpecifier:
        detail = f"requires-python is {requires_python[:60]!r}, which is no range of versions"
        raise Refusal("invalid_dependencies", detail, hint='write it as in ">=3.11"') from None
    minors = _read_minor_version(version_file) or MINOR_VERSIONS
    tags = {f"3.{minor}": f"3.{minor}.{NEWEST_PATCH}" for minor in minors}
    tags |= {f"3.{minor}.{patch}": f"3.{minor}.{patch}" for minor in minors for patch in range(30, -1, -1)}
    if tag := next((tag for tag, version in tags.items() if allowed.contains(version)), None):
        return f"python:{tag}"
    offered = f"{VERSION_FILE} names 3.{minors[0]}" if len(minors) == 1 else "scripts need 3.8 or later"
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
    return Refusal("unsupported_python", detail, hint="change the version, or run the script with an image")
