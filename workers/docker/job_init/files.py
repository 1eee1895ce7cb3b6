"""Keeps the files that a node mounts into its jobs: the runtime of the first process, and a marker for each job."""

import os
import uuid
from pathlib import Path
from typing import Final

from workers.docker.job_init.program import INTERRUPT_BIT
from workers.docker.job_init.rules import MOUNT_FOLDER
from workers.docker.job_init.runtime import install_runtime

MARKER_MODE: Final = 0o666


class JobInitFiles:
    """The runtime, and the markers by the names of their containers.

    A marker has the modification time 0 until the first process touches it. It is a named pipe, because the job may
    write to it, and could fill the machine's disk through a regular file.
    """

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self.runtime = folder / "runtime"
        self._is_installed = False

    def ensure_runtime(self) -> bool:
        """Install the runtime if that is necessary, and return whether jobs can use it."""
        if not (self._is_installed and self.runtime.exists()):
            self._is_installed = install_runtime(self.runtime)
        return self._is_installed

    def is_named_in(self, error: str) -> bool:
        """Say whether an engine's error is about one of these files."""
        return str(self._folder) in error or str(MOUNT_FOLDER) in error

    def get_marker(self, name: str) -> Path:
        """Return the path of a container's marker."""
        return self._folder / "markers" / name

    def ensure_marker(self, name: str) -> Path:
        """Create a container's marker unless it exists, and return its path."""
        marker = self.get_marker(name)
        if not marker.exists():
            marker.parent.mkdir(parents=True, exist_ok=True)
            staged = marker.with_name(f"{name}.{uuid.uuid4().hex}")
            os.mkfifo(staged)
            staged.chmod(MARKER_MODE)
            os.utime(staged, (0, 0))
            staged.replace(marker)
        return marker

    def reuse_marker(self, name: str, first_name: str) -> None:
        """Reset the marker of a kept container, which has a new name for each attempt but cannot change its mounts."""
        marker = self.ensure_marker(first_name)
        marker.chmod(MARKER_MODE)
        os.utime(marker, (0, 0))
        self.get_marker(name).unlink(missing_ok=True)
        self.get_marker(name).symlink_to(first_name)

    def mark_interrupt(self, name: str) -> bool:
        """Make a job take its next stop signal for a Ctrl-C. Return False if it has no marker."""
        try:
            self.get_marker(name).chmod(MARKER_MODE | INTERRUPT_BIT)
        except FileNotFoundError:
            return False
        return True

    def was_signalled(self, name: str) -> bool | None:
        """Say whether a job has got its stop signal. None if its marker is lost."""
        try:
            return self.get_marker(name).stat().st_mtime != 0
        except FileNotFoundError:
            return None

    def remove_marker(self, name: str) -> None:
        """Remove a container's marker. Harmless if it has none."""
        own = self.get_marker(name)
        for path in (own.resolve(), own):
            path.unlink(missing_ok=True)
