"""Keeps passwords out of the files that travel whatever the ignore files say."""

import re
from collections.abc import Set
from pathlib import Path
from typing import Final

from capabilities.rules.refusal import Refusal
from deployments.formats.selection.credentials import has_credential_content
from deployments.scripts.dependencies import Project, Tool, parse_toml
from deployments.scripts.local_sources import UV_SETTINGS
from deployments.scripts.script_block import find_script_block

# A password, or a token in the place of the user. Brackets belong to a variable or a placeholder.
_PASSWORD_IN_URL: Final = re.compile(r"https?://([^\s/@:{<]*:[^\s/@{<]+|[^\s/@:{<]{20,})@([\w.-]+)")
INDEX_LOGIN_HINT: Final = (
    'name the index, as in "lab", and pass the secrets UV_INDEX_LAB_USERNAME and UV_INDEX_LAB_PASSWORD'
)


def list_files_to_send(project: Project, included: Set[Path]) -> list[Path]:
    """Return the required files that are no credentials. The person has `included` some, and those are not checked.

    Raises Refusal if the job cannot do without one. It would then take strangers' packages of the same names.
    """
    files = []
    for file in project.list_required_files():
        text = "" if file in included else project.tree.read_text(file.parent, file.name)
        if file.name == UV_SETTINGS and has_credential_content(file.name, text.encode()):
            text = _list_searched_addresses(text)
        else:
            files.append(file)
        if project.dependencies and project.dependencies.tool is Tool.SCRIPT and file.suffix == ".py":
            text = find_script_block(text) or ""
        if match := _PASSWORD_IN_URL.search(text):
            raise _build_password_refusal(file, host=match[2])
    return files


def _list_searched_addresses(settings: str) -> str:
    """Return the settings in a uv.toml, without those that do not say where packages come from."""
    document = parse_toml(settings, UV_SETTINGS)
    indexes = document.pop("index", None)
    tables = [index for index in indexes if isinstance(index, dict)] if isinstance(indexes, list) else []
    document.pop("publish-url", None)
    return repr([document, *(index.get("url") for index in tables if not index.get("explicit"))])


def _build_password_refusal(file: Path, host: str) -> Refusal:
    way = (
        "write ${TOKEN} in its place, and pass the secret TOKEN"
        if file.suffix in (".txt", ".in")
        else f"take it out of the address, {INDEX_LOGIN_HINT}"
    )
    return Refusal(
        "password_in_dependencies",
        f"{file} has a password for {host}, which the machine's owner could read, and the job needs that file",
        hint=f"{way}; or send the file as it is with --include",
    )
