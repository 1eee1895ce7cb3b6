"""Linux system calls that some builds of Python do not wrap.

conda-forge compiles against old kernel headers, so its `os` and `signal` lack calls that the running kernel has.

The sandbox's standalone programs import this file by its name, so it uses only the standard library.
"""

import os
import signal
lazy import ctypes

# Calls that were added since Linux 5.1 have the same number on all architectures but Alpha and MIPS.
_PIDFD_SEND_SIGNAL, _PIDFD_OPEN = 424, 434
_PR_SET_CHILD_SUBREAPER = 36


def pidfd_open(pid: int) -> int:
    """Return a descriptor that refers to the process, and becomes readable when it ends."""
    if hasattr(os, "pidfd_open"):
        return os.pidfd_open(pid)  # noqa: TID251
    return _call_libc("syscall", _PIDFD_OPEN, pid, 0)


def pidfd_send_signal(pidfd: int, number: int) -> None:
    """Send a signal to the process that the descriptor refers to."""
    if hasattr(signal, "pidfd_send_signal"):
        signal.pidfd_send_signal(pidfd, number)  # noqa: TID251
    else:
        _call_libc("syscall", _PIDFD_SEND_SIGNAL, pidfd, number, 0, 0)


def become_subreaper() -> None:
    """Make this process the parent of its orphaned descendants."""
    _call_libc("prctl", _PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)


def _call_libc(name: str, *arguments: int) -> int:
    result: int = getattr(ctypes.CDLL(None, use_errno=True), name)(*map(ctypes.c_long, arguments))
    if result < 0:
        error = ctypes.get_errno()
        raise OSError(error, os.strerror(error))
    return result
