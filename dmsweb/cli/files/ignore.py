"""Reads the ignore files of a folder of this machine, and warns of private files that they do not name."""

from __future__ import annotations

import os
import re
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import islice
from pathlib import Path

from capabilities.rules.refusal import Refusal
from deployments.spec.formats.ignore import DMSIGNORE, DOCKERIGNORE, IGNORE_MAX_BYTES, FileReader, IgnoreRules
from dmsweb.cli.common.output import Output
from workers.storage.browse.tree import format_file_name

# static/dms/private.js has the same names.
PRIVATE = re.compile(r"\.venv|\.env(?!\.(example|sample|template)$)(\..+)?")
# The search begins at the top of a folder, and must not delay a large upload.
LOOKED_MAX = 20_000
NAMED_MAX = 6


def files_of(folder: Path) -> FileReader:
    """Return a function that reads the ignore files of a folder. It raises Refusal if one cannot be read."""

    def read(name: str) -> bytes | None:
        try:
            with (folder / name).open("rb") as file:
                return file.read(IGNORE_MAX_BYTES + 1)
        except (FileNotFoundError, NotADirectoryError):
            return None
        except OSError as fault:
            raise Refusal("unreadable_file", f"{folder / name}: {fault.strerror}") from None

    return read


def warn_of_private(
    output: Output, folder: Path, name: str, ignored: IgnoreRules | None, *, dockerignore: bool = True
) -> None:
    """Name the secrets, environments and files that Git ignores, if they are about to leave this machine.

    `ignored` is None where ignore files do not count. Whoever has written a `.dmsignore` has made their choice.
    """
    if ignored is not None and (folder / DMSIGNORE).exists():
        return
    chosen = dockerignore and ignored is not None and (folder / DOCKERIGNORE).exists()
    of_git = (lambda path: False) if chosen else _git_ignores(folder)
    found = sorted(_private(folder, ignored or IgnoreRules(), of_git), key=lambda path: not _is_private(path))
    if not found:
        return
    more = f" and {len(found) - NAMED_MAX} more" if len(found) > NAMED_MAX else ""
    output.log(f"warning: {name} is sent with {', '.join(map(format_file_name, found[:NAMED_MAX]))}{more}")
    way = "move them out of the folder" if ignored is None else f"name them in {folder / DMSIGNORE}"
    output.log(f"  hint: .gitignore does not count here; to keep them on this machine, {way}")


def _is_private(path: str) -> bool:
    return PRIVATE.fullmatch(path.rstrip("/").rpartition("/")[2]) is not None


def _git_ignores(folder: Path) -> Callable[[str], bool]:
    with suppress(OSError, ValueError):  # no file, or one that Git would complain of
        lines = (folder / ".gitignore").read_text(encoding="utf-8", errors="replace").splitlines()
        from pathspec import GitIgnoreSpec

        return GitIgnoreSpec.from_lines(lines).match_file
    return lambda path: False


def _private(top: Path, ignored: IgnoreRules, of_git: Callable[[str], bool]) -> Iterator[str]:
    """Yield the paths that travel and look private, the upper ones first. That of a folder ends with a slash."""
    waiting, left = deque([""]), LOOKED_MAX
    while waiting and left:
        above = waiting.popleft()
        places = []
        with suppress(OSError), os.scandir(top / above) as listed:
            places = sorted(islice(listed, left), key=lambda place: place.name)
        left -= len(places)
        for place in places:
            is_folder, path = place.is_dir(follow_symlinks=False), above + place.name
            if place.name == ".git" or (is_folder and ignored.matches_all(os.fsencode(path))):
                continue
            travels = not ignored.matches(os.fsencode(path))
            path += "/" * is_folder
            if travels and (_is_private(path) or of_git(path)):
                yield path
            elif is_folder:
                waiting.append(path)
