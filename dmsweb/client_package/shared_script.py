"""Keeps the script `dms` when pip removes the server or the client from an environment that has both.

Both packages install the same script. pip deletes it with either, and has no hook for uninstalling. So the client's
`.pth` file loads this module, only in a process that has the argument `uninstall`. Standard library only.
"""

from __future__ import annotations

import atexit
from contextlib import suppress
from importlib import metadata
from pathlib import Path


def restore_script_at_exit() -> None:
    """If both packages are installed, put the script back when this process has removed only one of them."""
    client_folder = Path(__file__).parent
    site_packages = client_folder.parent
    entry_points = [folder / "dmsweb" / "__main__.py" for folder in (site_packages, client_folder)]
    if not all(file.exists() for file in entry_points):
        return
    for distribution in metadata.distributions(name="dmsweb-client", path=[str(site_packages)]):
        for file in distribution.files or ():
            if file.name == "dms":
                script = Path(file.locate())
                with suppress(OSError):
                    atexit.register(
                        _restore_script, script, script.read_bytes(), script.stat().st_mode, entry_points
                    )


def _restore_script(script: Path, content: bytes, mode: int, entry_points: list[Path]) -> None:
    # The remaining package lists the script among its files, so pip deletes it with that one.
    if not script.exists() and any(file.exists() for file in entry_points):
        script.parent.mkdir(exist_ok=True)
        script.write_bytes(content)
        script.chmod(mode)
