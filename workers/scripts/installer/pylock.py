"""The standard lock file, pylock.toml, which uv installs as it is."""

from __future__ import annotations

import os
import re
from pathlib import Path
from typing import Any, Final

from workers.scripts.installer.project import Project
from workers.scripts.installer.resolution import Requirement
from workers.scripts.installer.temporary_changes import change_temporarily
from workers.scripts.installer.toml import parse_toml
from workers.scripts.installer.uv import Uv

_PACKAGE_START: Final = re.compile(r"^(?=\[\[packages\]\])", re.MULTILINE)


def list_pylock_requirements(text: str, folder: Path) -> list[Requirement]:
    """Return the packages of a lock file in this folder, for all platforms."""
    packages = parse_toml(text, "pylock.toml").get("packages", ())
    return [Requirement(line) for package in packages if (line := _format_entry(package, folder))]


def list_local_requirements(text: str, folder: Path) -> list[Requirement]:
    """Return the packages of a lock file that has only folders and archives."""
    return [
        _format_path(package["name"], package.get("directory") or package["archive"], folder)
        for package in parse_toml(text, "pylock.toml").get("packages", ())
    ]


def _format_path(name: str, source: dict[str, Any], folder: Path) -> Requirement:
    address = Path(os.path.normpath(folder / source["path"])).as_uri()
    return Requirement(f"-e {address}" if source.get("editable") else f"{name} @ {address}")


def _format_entry(package: dict[str, Any], folder: Path) -> str:
    if directory := package.get("directory"):
        return _format_path(package["name"], directory, folder).text
    marker = f" ; {package['marker']}" if "marker" in package else ""
    return f"{package['name']}=={package['version']}{marker}" if "version" in package else ""


def install_pylock(project: Project, uv: Uv, environment: Path) -> None:
    """Install the packages of the project's lock file, except those from its folders."""
    header, *entries = _PACKAGE_START.split(project.read_text(project.file))
    shared = [entry for entry in entries if "directory" not in parse_toml(entry, project.file)["packages"][0]]
    if shared:
        file = project.folder / "pylock.dms.toml"  # its paths are relative to its folder
        with change_temporarily(file, "".join([header, *shared])):
            uv.install(environment, "--requirements", file, *project.list_selection_options())
