"""Lets restic read a volume of this machine where it lies.

restic opens files by their paths. A workload that swaps a folder for a link meanwhile would get any file of the machine
into its backup. So restic gets a view of its own, in which the kernel follows no link and opens no device.
"""

import functools
import shutil
import subprocess
import tempfile
from pathlib import Path
from typing import Final

MOUNT: Final = 'mount --bind -o ro,nodev,nosymfollow "$1" "$1" && shift && exec "$@"'
PROBE_S: Final = 10.0


def build_mount_view_command(folder: Path) -> tuple[str, ...]:
    """Return the words before a command that give it this view of a folder."""
    return shutil.which("unshare") or "unshare", "--mount", "/bin/sh", "-c", MOUNT, "sh", str(folder)


@functools.cache
def can_create_mount_view() -> bool:
    """Say whether this process can make such a view. That takes the right to mount, and Linux 5.10."""
    with tempfile.TemporaryDirectory() as name:
        (link := Path(name, "link")).symlink_to("/")
        probe = [
            *build_mount_view_command(link.parent),
            "/bin/sh",
            "-c",
            'test -h "$0" && ! test -d "$0"',
            str(link),
        ]
        try:
            return subprocess.run(probe, capture_output=True, timeout=PROBE_S, check=False).returncode == 0
        except OSError, subprocess.TimeoutExpired:
            return False
