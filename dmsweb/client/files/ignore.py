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
from dmsweb.client.reporting import Reporter
from workers.storage.browse.tree import format_file_name

# static/dms/private.js has the same names.
PRIVATE = re.compile(r"\.venv|\.env(?!\.(example|sample|template)$)(\..+)?")
# The search begins at the top of a folder, and must not delay a large upload.
MAX_SCANNED_ENTRIES = 20_000
NAMED_MAX = 6


def make_ignore_file_reader(folder: Path) -> FileReader:
    """Return a function that reads the ignore files of a folder. It raises Refusal if one cannot be read."""

    def read(name: str) -> bytes | None:
        try:
            with (folder / name).open("rb") as file:
                return file.read(IGNORE_MAX_BYTES + 1)
        except (FileNotFoundError, NotADirectoryError):
            return None
        except OSError as error:
            raise Refusal("unreadable_file", f"{folder / name}: {error.strerror}") from None

    return read


def warn_about_private_files(
    output: Reporter, folder: Path, name: str, ignored: IgnoreRules | None, *, dockerignore: bool = True
) -> None:
    """Name the secrets, environments and files that Git ignores, if they are about to leave this machine.

    `ignored` is None where ignore files do not count. Whoever has written a `.dmsignore` has made their choice.
    """
    if ignored is not None and (folder / DMSIGNORE).exists():
        return
    has_dockerignore = dockerignore and ignored is not None and (folder / DOCKERIGNORE).exists()
    is_git_ignored = (lambda path: False) if has_dockerignore else _load_gitignore_matcher(folder)
    private_paths = sorted(
        _iter_private_paths(folder, ignored or IgnoreRules(), is_git_ignored),
        key=lambda path: not _is_private(path),
    )
    if not private_paths:
        return
    more = f" and {len(private_paths) - NAMED_MAX} more" if len(private_paths) > NAMED_MAX else ""
    output.log(
        f"warning: {name} is sent with {', '.join(map(format_file_name, private_paths[:NAMED_MAX]))}{more}"
    )
    advice = "move them out of the folder" if ignored is None else f"name them in {folder / DMSIGNORE}"
    output.log(f"  hint: .gitignore does not count here; to keep them on this machine, {advice}")


def _is_private(path: str) -> bool:
    return PRIVATE.fullmatch(path.rstrip("/").rpartition("/")[2]) is not None


def _load_gitignore_matcher(folder: Path) -> Callable[[str], bool]:
    with suppress(OSError, ValueError):  # no file, or one that Git would complain of
        lines = (folder / ".gitignore").read_text(encoding="utf-8", errors="replace").splitlines()
        from pathspec import GitIgnoreSpec

        return GitIgnoreSpec.from_lines(lines).match_file
    return lambda path: False


def _iter_private_paths(
    top: Path, ignored: IgnoreRules, is_git_ignored: Callable[[str], bool]
) -> Iterator[str]:
    """Yield the paths that travel and look private, the upper ones first. That of a folder ends with a slash."""
    waiting, left = deque([""]), MAX_SCANNED_ENTRIES
    while waiting and left:
        above = waiting.popleft()
        entries = []
        with suppress(OSError), os.scandir(top / above) as scanner:
            entries = sorted(islice(scanner, left), key=lambda entry: entry.name)
        left -= len(entries)
        for entry in entries:
            is_folder, path = entry.is_dir(follow_symlinks=False), above + entry.name
            if entry.name == ".git" or (is_folder and ignored.matches_all(os.fsencode(path))):
                continue
            is_uploaded = not ignored.matches(os.fsencode(path))
            path += "/" * is_folder
            if is_uploaded and (_is_private(path) or is_git_ignored(path)):
                yield path
            elif is_folder:
                waiting.append(path)
