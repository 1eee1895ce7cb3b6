"""Log files of the processes. Each process has `name.log` and one older file, `name.log.1`."""

import os
import shutil
from pathlib import Path

from node.logger.rules.lines import extract_log_message


def rotate_log(log: Path, max_bytes: int) -> bool:
    """Move the content to `.1` if the file is larger than `max_bytes`; return True if it was.

    The process keeps the file open for appending. Therefore the content is copied and the file truncated.
    """
    try:
        if log.stat().st_size <= max_bytes:
            return False
        older = log.with_name(f"{log.name}.1")
        try:
            shutil.copyfile(log, older)
        except FileNotFoundError:
            raise
        except OSError:  # on a full disk, delete the old file to make room for new lines
            older.unlink(missing_ok=True)
        os.truncate(log, 0)
    except FileNotFoundError:
        return False
    return True


def read_last_log_line(log: Path) -> str:
    """Return the last line that is not empty, for an error message."""
    try:
        with log.open("rb") as file:
            file.seek(max(0, log.stat().st_size - 8192))
            lines = [
                line.strip() for line in file.read().decode(errors="replace").splitlines() if line.strip()
            ]
    except OSError:
        return ""
    return extract_log_message(lines[-1]) if lines else ""
