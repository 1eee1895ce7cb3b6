"""Recognizes the files with which another machine could run code on this one, or change what leaves it.

Names are compared in lower case, because many file systems do so.
"""

import os
import re
from pathlib import Path
from typing import Final

from deployments.code.rules.files import is_code_name, is_settings_name
from deployments.formats.ignore import DMSIGNORE, DOCKERIGNORE
from deployments.formats.paths import iter_path_prefixes
from deployments.formats.selection.credentials import (
    CONTENT_READ_BYTES,
    has_credential_content,
    is_credential_path,
    needs_content_check,
)
from deployments.formats.selection.gitignore import GITIGNORE
from deployments.formats.selection.select import ENVIRONMENT_MARKERS, TOOLING_NAMES

_PROTECTED_NAMES: Final = TOOLING_NAMES | ENVIRONMENT_MARKERS | {GITIGNORE, DMSIGNORE, ".gitattributes"}
_PACKAGE_FOLDERS: Final = frozenset({"node_modules", "site-packages", "__pypackages__"})
# Python and pytest load these from any folder of a project, without being told its name.
_AUTOLOADED_NAME: Final = re.compile(r"__init__\..*|(conftest|test_.*|.*_test)\.py", re.DOTALL)
# A folder of such a name joins the installed packages, even without an `__init__.py`.
NAMESPACE_PACKAGES: Final = frozenset(
    {"azure", "backports", "google", "jaraco", "mpl_toolkits", "nvidia", "opentelemetry", "ruamel", "zope"}
)


def is_protected_name(path: str | Path) -> bool:
    """Say whether the name is that of a repository, an environment, a credential or an ignore file."""
    path = os.fspath(path)
    name = path.rpartition("/")[2].lower()
    return name in _PROTECTED_NAMES or name.endswith(DOCKERIGNORE) or is_credential_path(path)


def is_project_tooling(name: str, *, is_at_top: bool) -> bool:
    """Say whether the tools in a project read this entry: editors, CI and shells read the hidden ones at its top."""
    return name.lower() in _PACKAGE_FOLDERS or (is_at_top and name.startswith("."))


def is_reserved_path(path: str, *, is_in_project: bool) -> bool:
    """Say whether a lender must not write to a relative path. A project also reserves its code and settings."""
    prefixes, names = list(iter_path_prefixes(path)), path.split("/")
    if any(map(is_protected_name, prefixes)):
        return True
    is_tooling = any(is_project_tooling(name, is_at_top=not depth) for depth, name in enumerate(names))
    return (
        is_in_project
        and path != "."
        and (is_tooling or is_code_name(names[-1]) or is_settings_name(names[-1]))
    )


def is_environment(folder: str | Path) -> bool:
    return any(os.path.lexists(f"{folder}/{marker}") for marker in ENVIRONMENT_MARKERS)


def contains_credential(file: str) -> bool:
    """Say whether this is a regular file whose content is a credential."""
    if not (os.path.isfile(file) and needs_content_check(file, os.path.getsize(file))):
        return False
    with open(file, "rb") as content:
        return has_credential_content(file, content.read(CONTENT_READ_BYTES))


def is_autoloaded_name(name: str) -> bool:
    return bool(_AUTOLOADED_NAME.fullmatch(name.lower()))
