"""Says whether the next change of a file is certain to give it another change time (ctime).

No program can set that time, so it also reveals an edit that keeps the size and the modification time.
"""

import os
import re
import signal
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import Final
lazy import fcntl

from deployments.formats.entries import NS

# FAT and the drives of Windows have no change time, a network has another clock and cached attributes, and tmpfs does
# not note writes through mmap.
RELIABLE_FILE_SYSTEMS: Final = frozenset(
    {b"ext2", b"ext3", b"ext4", b"xfs", b"btrfs", b"zfs", b"f2fs", b"bcachefs", b"overlay"}
)
MOUNTS: Final = Path("/proc/self/mounts")
MACOS_DATA_VOLUME: Final = Path("/System/Volumes/Data")  # it is always APFS
# Two changes within one tick of the kernel's clock get the same time. Some file systems keep only whole seconds.
TICK_NS: Final = NS // 20
COARSE_TICK_NS: Final = 2 * NS
# A write sets the time when it begins. Through mmap, it sets none until the page has been saved, within about 35 s.
WRITES_END_NS: Final = 60 * NS


class ChangeTimes:
    """Judges the files of one scan."""

    def __init__(self) -> None:
        # Not the time of each question: a file must have been old enough before it was looked at.
        self._began_ns = time.time_ns()
        self._is_reliable_by_device: dict[int, bool] = {}

    def is_settled(self, place: bytes, status: os.stat_result, descriptor: int) -> bool:
        """Say whether what is read of an open file from now on belongs to this status."""
        if status.st_dev not in self._is_reliable_by_device:
            self._is_reliable_by_device[status.st_dev] = has_reliable_change_times(place, status.st_dev)
        age_ns = self._began_ns - status.st_ctime_ns
        tick_ns = TICK_NS if status.st_ctime_ns % NS else COARSE_TICK_NS
        if not self._is_reliable_by_device[status.st_dev] or age_ns <= tick_ns:
            return False
        has_writer = _detect_writer(descriptor)
        return age_ns > WRITES_END_NS if has_writer is None else not has_writer


def has_reliable_change_times(place: bytes, device: int) -> bool:
    """Say whether the file system of a file is known to note each change."""
    with suppress(OSError):
        if sys.platform == "darwin":
            return device == MACOS_DATA_VOLUME.stat().st_dev
        if sys.platform == "linux":
            return _find_file_system_type(os.path.realpath(place)) in RELIABLE_FILE_SYSTEMS
    return False


def _find_file_system_type(path: bytes) -> bytes:
    """Return the type of the deepest mount above a path. Of several at one place, the last one counts."""
    kinds = {}
    for line in MOUNTS.read_bytes().splitlines():
        _, escaped, kind, *_ = line.split(b" ")
        point = re.sub(rb"\\([0-7]{3})", lambda octal: bytes([int(octal[1], 8)]), escaped)
        if (path + b"/").startswith(point.rstrip(b"/") + b"/"):
            kinds[len(point)] = kind
    return kinds[max(kinds)] if kinds else b""


def _detect_writer(descriptor: int) -> bool | None:
    """Say whether a process has a file open or mapped for writing, which forbids a lease; None if that is unknown."""
    if sys.platform != "linux":
        return None
    try:
        # A writer that comes during the lease causes a signal, and the default one would end this process.
        fcntl.fcntl(descriptor, fcntl.F_SETSIG, signal.SIGURG)
        fcntl.fcntl(descriptor, fcntl.F_SETLEASE, fcntl.F_RDLCK)
        fcntl.fcntl(descriptor, fcntl.F_SETLEASE, fcntl.F_UNLCK)
    except BlockingIOError:
        return True
    except OSError:  # such as for another user's file
        return None
    return False
