"""Reads the ignore files of this computer. One that cannot be read must not pass for an empty one."""

import os
import stat
from pathlib import Path

from capabilities.rules.refusal import Refusal
from deployments.formats.selection.gitignore import GITIGNORE_MAX_BYTES


def read_ignore_file(path: Path) -> bytes | None:
    """Return the content of an ignore file; None if there is none. Raises Refusal if it cannot be read."""
    try:
        if stat.S_ISREG(path.stat().st_mode):
            with path.open("rb") as file:
                return file.read(GITIGNORE_MAX_BYTES + 1)
        problem = "it is no file"
    except FileNotFoundError, NotADirectoryError:
        if not os.path.lexists(path):
            return None
        problem = "it is a link that leads nowhere"
    except OSError as error:
        problem = str(error.strerror)
    raise Refusal(
        "unreadable_file",
        f"{path} cannot be read: {problem}",
        hint="nothing is sent, because it may name private files; repair or delete it",
    )
