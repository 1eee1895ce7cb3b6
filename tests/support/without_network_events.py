"""Run a program that gets no events of network changes: `without_network_events.py PROGRAM ARGUMENT..`.

Whenever an address comes or goes, as with every network of containers, Chromium drops what it is about to load, also
from this machine. It hears of that by netlink, of which the kernel gives it none here.
"""

import ctypes
import errno
import os
import platform
import socket
import struct
import sys
from pathlib import Path

NO_NEW_PRIVILEGES, SECCOMP, FILTER = 38, 22, 2  # of prctl
LOAD, IF_EQUAL, RETURN = 0x20, 0x15, 0x06
CALL, FIRST_ARGUMENT = 0, 16
MAKE_SOCKET = 41 if platform.machine() == "x86_64" else 198
REFUSED, ALLOWED = 0x0005_0000 | errno.EAFNOSUPPORT, 0x7FFF_0000
# What to do, how many steps to skip when it is so and when not, with what.
STEPS = (
    (LOAD, 0, 0, CALL),
    (IF_EQUAL, 0, 3, MAKE_SOCKET),
    (LOAD, 0, 0, FIRST_ARGUMENT),
    (IF_EQUAL, 0, 1, socket.AF_NETLINK),
    (RETURN, 0, 0, REFUSED),
    (RETURN, 0, 0, ALLOWED),
)


def main() -> None:
    """Become the program."""
    steps = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *step) for step in STEPS))
    rules = struct.pack("HP", len(STEPS), ctypes.addressof(steps))
    kernel = ctypes.CDLL(None, use_errno=True)
    for order in ((NO_NEW_PRIVILEGES, 1, 0, 0, 0), (SECCOMP, FILTER, rules, 0, 0)):
        if kernel.prctl(*order):
            raise OSError(ctypes.get_errno(), "the kernel takes no filter")
    os.execv(sys.argv[1], sys.argv[1:])


def install(folder: Path, program: str) -> Path:
    """Write a program into `folder` that runs `program` so, and return its path."""
    script = folder / "deaf"
    script.write_text(f'#!/bin/sh\nexec "{sys.executable}" "{Path(__file__).resolve()}" "{program}" "$@"\n')
    script.chmod(0o755)
    return script


if __name__ == "__main__":
    main()
