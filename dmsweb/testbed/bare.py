"""Runs a command on a machine that seems to have only the programs which the README asks for.

A shorter PATH would not do, because sites also look in /usr/sbin and next to their Python. So an overlay hides all
other programs in each folder. The caller provides a mount namespace:

    unshare --mount python -I bare.py FOLDER COMMAND...
"""

import os
import re
import stat
import subprocess
import sys
from pathlib import Path
from typing import Final

PATH: Final = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
# Every installation of Linux has a shell, coreutils, the C library's tools, and parts of util-linux.
LINUX: Final = """
    awk base64 basename bash cat chmod chown cmp cp cut date dd df diff dirname du echo env expr false find flock grep
    gzip head id kill ldconfig ldd ln ls md5sum mkdir mkfifo mktemp mount mv nice nohup nproc nsenter od pivot_root
    printenv printf prlimit pwd readlink realpath rm rmdir sed seq setpriv setsid sh sha256sum sleep sort stat stty
    sync tail tar tee test timeout touch tr true truncate tty umount uname uniq unshare wc whoami xargs yes
"""
PYTHON_AND_DOCKER: Final = "python[0-9.]* dockerd? containerd runc ip6?tables"
FOR_LENDERS: Final = "ip nft"
KEPT: Final = re.compile("|".join(f"{LINUX} {PYTHON_AND_DOCKER} {FOR_LENDERS}".split()))


def list_program_folders() -> set[Path]:
    """Return the folders in which a site looks for programs, each under its real name."""
    folders = (*map(Path, PATH.split(":")), Path(sys.base_prefix, "bin"))
    return {folder.resolve() for folder in folders if folder.is_dir()}


def list_hidden_programs(folders: set[Path]) -> list[Path]:
    """Return the entries that are neither kept nor the target of a link that is, as dash is for sh."""
    entries = [entry for folder in folders for entry in folder.iterdir()]
    kept = {entry for entry in entries if KEPT.fullmatch(entry.name)}
    kept |= {entry.resolve() for entry in kept}
    return [entry for entry in entries if entry not in kept]


def hide_programs(scratch: Path) -> None:
    """Mount the overlays in this process's mount namespace. `scratch` becomes a mount point for their layers."""
    folders = list_program_folders()
    scratch.mkdir(parents=True, exist_ok=True)
    _mount("tmpfs", "mode=755", scratch)
    layers = {folder: scratch / str(number) for number, folder in enumerate(folders)}
    for layer in layers.values():
        layer.mkdir()
        layer.chmod(0o755)
    for program in list_hidden_programs(folders):
        # To an overlay, this device means that the file below is deleted.
        os.mknod(layers[program.parent] / program.name, stat.S_IFCHR, os.makedev(0, 0))
    for folder, layer in layers.items():
        _mount("overlay", f"lowerdir={layer}:{folder}", folder)


def _mount(kind: str, options: str, target: Path) -> None:
    subprocess.run(["mount", "-t", kind, "-o", options, kind, target], check=True)  # noqa: S603, S607


if __name__ == "__main__":
    hide_programs(Path(sys.argv[1]))
    os.execvpe(sys.argv[2], sys.argv[2:], os.environ | {"PATH": PATH})  # noqa: S606
