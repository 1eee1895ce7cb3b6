"""The size of the local terminal."""

import os
import shutil
import sys


def get_window_size() -> tuple[int, int]:
    """Return the rows and columns of this terminal, or 24 x 80 without one."""
    for stream in (sys.stdout, sys.stdin, sys.stderr):
        try:
            size = os.get_terminal_size(stream.fileno())
        except OSError, ValueError:
            continue
        if size.lines and size.columns:
            return min(size.lines, 1_000), min(size.columns, 1_000)
    fallback = shutil.get_terminal_size((80, 24))
    return fallback.lines, fallback.columns
