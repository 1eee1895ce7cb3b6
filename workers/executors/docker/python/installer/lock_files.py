"""A project's own lock file, uv.lock or pylock.toml, which uv installs as it is."""

from __future__ import annotations

import re
import sys
from pathlib import Path
from typing import Any, Final

from workers.executors.docker.python.installer.project import UV_LOCK, Project
from workers.executors.docker.python.installer.protocol import JOB_FOLDER
from workers.executors.docker.python.installer.resolution import Requirement, parse_requirements
from workers.executors.docker.python.installer.toml import parse_toml
from workers.executors.docker.python.installer.uv import Uv

EXPORTED: Final = JOB_FOLDER / "locked.txt"
_PACKAGE_START: Final = re.compile(r"^(?=\[\[packages\]\])", re.MULTILINE)


def list_locked_requirements(project: Project, uv: Uv) -> list[Requirement]:
    """Return the packages in the lock file, for all platforms."""
    if project.file == UV_LOCK:
        options = ("--no-hashes", "--no-annotate", "--output-file", EXPORTED)
        uv.run("export", "--frozen", *project.list_selection_options(), *options)
        return parse_requirements(EXPORTED.read_text(encoding="utf-8"))
    packages = parse_toml(project.read_text(project.file), project.file).get("packages", ())
    return [
        Requirement(text) for package in packages if (text := _format_pylock_entry(package, project.folder))
    ]


def _format_pylock_entry(package: dict[str, Any], folder: Path) -> str:
    if directory := package.get("directory"):
        return f"{'-e ' if directory.get('editable') else ''}{(folder / directory['path']).as_uri()}"
    marker = f" ; {package['marker']}" if "marker" in package else ""
    return f"{package['name']}=={package['version']}{marker}" if "version" in package else ""


def install_lock_file(project: Project, uv: Uv, environment: Path) -> None:
    """Install the packages of the lock file, except the project's own."""
    options = project.list_selection_options()
    if project.file == UV_LOCK:
        options += ["--frozen", "--inexact", "--no-install-local", "--python", sys.executable]
        uv.run("sync", *options, variables={"UV_PROJECT_ENVIRONMENT": str(environment)})
        return
    header, *entries = _PACKAGE_START.split(project.read_text(project.file))
    shared = [entry for entry in entries if "directory" not in parse_toml(entry, project.file)["packages"][0]]
    if shared:
        file = project.folder / "pylock.dms.toml"  # its paths are relative to its folder
        file.write_text("".join([header, *shared]), encoding="utf-8")
        try:
            uv.install(environment, "--requirements", file, *options)
        finally:
            file.unlink()
