"""Looks for files that a script has written outside its project. A part of `program`.

The engine can list a container's changes, but compares all files of the image for that. So the first process leaves a
marker if there is certainly nothing to keep, which takes it a millisecond.
"""

import os

# The installer makes this folder, so only the jobs of scripts get the marker.
MARKER = "/var/tmp/dms/no-stray-files"  # noqa: S108
# The project is kept anyway. The others have the system, the job's environment, caches and temporary files.
SKIPPED_TOP_FOLDERS = (
    *("work", "bin", "boot", "dev", "etc", "lib", "lib32", "lib64", "libx32"),
    *("opt", "proc", "run", "sbin", "sys", "tmp", "usr", "var"),
)
LISTED_MAX = 1_000


def is_skipped_path(path: str, home: str = "") -> bool:
    """Say whether nothing at an absolute path is output: it is the system's, or hidden in a home folder."""
    steps = path.split("/")[1:]
    homes = [["root"], home.strip("/").split("/"), ["home", *steps[1:2]], ["Users", *steps[1:2]], []]
    return steps[0] in SKIPPED_TOP_FOLDERS or any(
        steps[: len(above)] == above and "".join(steps[len(above) :]).startswith(".") for above in homes
    )


def remove_marker() -> None:
    """Remove the marker of an earlier start of this container."""
    try:
        os.unlink(MARKER)
    except OSError:
        return


def mark_if_clean() -> None:
    """Leave the marker unless the container has a file, its image's or the job's, at a place for output."""
    try:
        if os.path.isdir(os.path.dirname(MARKER)) and not may_have_stray_files():
            os.close(os.open(MARKER, os.O_CREAT | os.O_WRONLY | os.O_NONBLOCK, 0o644))
    except OSError:  # then the node asks the engine
        return


def may_have_stray_files() -> bool:
    """Search the container's own file system, as far as the job's user could write there. Raises OSError."""
    device, folders = os.stat("/").st_dev, ["/"]
    for folder in folders:
        with os.scandir(folder) as entries:
            for entry in entries:
                if entry.is_symlink() or is_skipped_path(entry.path):
                    continue
                if not entry.is_dir() or len(folders) > LISTED_MAX:
                    return True
                if entry.stat().st_dev == device and os.access(entry.path, os.X_OK):
                    folders.append(entry.path)
    return False
