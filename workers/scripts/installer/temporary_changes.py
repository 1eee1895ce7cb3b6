"""Changes a file of the project only while uv runs, so that the job's results do not have the change."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path


@contextmanager
def change_temporarily(file: Path, text: str | None = None) -> Iterator[None]:
    """Give a file this text, if any. After the block, it has its earlier content and time, or is gone again."""
    before, status = (file.read_bytes(), file.stat()) if file.exists() else (b"", None)
    try:
        if text is not None and text.encode() != before:
            file.write_bytes(text.encode())
        yield
    finally:
        if status and file.read_bytes() != before:
            file.write_bytes(before)
            os.utime(file, ns=(status.st_atime_ns, status.st_mtime_ns))
        elif not status and file.exists():
            file.unlink()
