"""Selects the files of a folder that only a browser can read. The program reads a `Query`, and prints an `Answer`.

The browser describes the folder step by step: each answer asks for what is still missing, until it has the omissions.
So no ignored folder is listed, and the content of a possible credential never leaves the browser.
The browser also searches each small file that would travel for `key_pattern`, and asks again if it has found any.
"""

import base64
import posixpath
import re
import shlex
import sys
import zlib
from collections.abc import Sequence
from contextlib import suppress
from fnmatch import fnmatchcase
from typing import Final

from pydantic import BaseModel, ValidationError

from capabilities.rules.refusal import Refusal
from deployments.arrays.rules.grid import ParameterGrid
from deployments.formats.selection.arguments import iter_argument_paths
from deployments.formats.selection.credentials import (
    CONTENT_READ_BYTES,
    KEY_PATTERNS,
    SUSPECT_PATTERN,
    is_suspect_path,
)
from deployments.formats.selection.gitignore import GitIgnoreFile, GitPatterns, GitScope
from deployments.formats.selection.model import FolderEntry, Purpose, Reason, SelectionRequest
from deployments.formats.selection.select import select_files
from deployments.scripts.chosen_folder import TOP, ChosenFolder, ProjectCommand
from deployments.scripts.dependencies import PERSONAL_FOLDERS, READ_MAX_BYTES, UNSUPPORTED_FILES

QUERY_MAX_BYTES: Final = 32 << 20
# Only their existence decides what travels.
UNREAD_FILES: Final = ("uv.lock", "pylock.toml", "poetry.lock", "uv.toml", *UNSUPPORTED_FILES)


class Query(BaseModel):
    """The known parts of the folder. The path of a folder is empty or ends with a slash, as does its name."""

    is_upload: bool
    name: str = ""
    # The command as it was typed, with its grid. With `is_project`, it has no image, and runs as a script does.
    command: str = ""
    grid: list[str] = []
    workdir: str = ""
    is_project: bool = False
    included: set[str] = set()
    listings: dict[str, list[str]] = {}
    # In base64, because the encoding of an ignore or dependency file is unknown. None: there is no such file.
    ignore_files: dict[str, str | None] = {}
    has_credentials: dict[str, bool] = {}


class OmittedPath(BaseModel):
    """A path that stays at home. `is_withheld`: a credential that no ignore file names."""

    path: str
    is_folder: bool
    is_withheld: bool


class Answer(BaseModel):
    """The paths that the next query has to describe. Once there are none, `omissions` is complete."""

    to_list: list[str] = []
    to_read: list[str] = []
    to_check: list[str] = []
    credential_pattern: str = SUSPECT_PATTERN
    key_pattern: str = "|".join(KEY_PATTERNS)
    check_bytes: int = CONTENT_READ_BYTES
    omissions: list[OmittedPath] = []


class _IncompleteQueryError(Exception):
    """The search for the project must not go on as if a file were missing, and ask for files that stay at home."""


class _DescribedFolder:
    """Implements `FolderSource`, and notes in `answer` what the query lacks."""

    def __init__(self, query: Query) -> None:
        self.answer = Answer()
        self._query = query

    def list_entries(self, folder: str) -> Sequence[FolderEntry]:
        if folder not in self._query.listings:
            self.answer.to_list.append(folder)
        names = sorted(self._query.listings.get(folder, ()))
        return [FolderEntry(name.removesuffix("/"), name.endswith("/"), size=1) for name in names]

    def read_ignore_file(self, path: str) -> bytes | None:
        if path not in self._query.ignore_files:
            self.answer.to_read.append(path)
        content = self._query.ignore_files.get(path)
        return None if content is None else base64.b64decode(content)

    def has_credential_content(self, path: str) -> bool:
        if path not in self._query.has_credentials and is_suspect_path(path):
            self.answer.to_check.append(path)
        return self._query.has_credentials.get(path, False)

    def find_git_scope(self, folder: str) -> GitScope:
        path = f"{folder}.git/info/exclude"
        patterns = GitPatterns(self.read_ignore_file(path) or b"", path)
        return GitScope((GitIgnoreFile("", patterns),), root=folder)

    def find_required_paths(self, words: Sequence[str]) -> set[str]:
        """Return the script and the files of its project. Raises Refusal for a folder such as a home."""
        names = {entry.name for entry in self.list_entries("")}
        if self._query.name in PERSONAL_FOLDERS or len(names.intersection(PERSONAL_FOLDERS)) > 1:
            hint = "put the script into a folder of its own, and choose that"
            raise Refusal("personal_folder", f"{self._query.name} is no project", hint=hint)
        folder = ChosenFolder(self._is_file, self._read_project_file)
        try:
            command = ProjectCommand.find(folder, words, self._query.workdir)
        except Refusal:  # the form says that, once it has the files
            return set()
        return {
            path
            for path in command.list_required_paths(self._query.included)
            if not (is_suspect_path(path) and self._is_file(path) and self.has_credential_content(path))
        }

    def find_argument_paths(self, words: Sequence[str]) -> set[str]:
        """Return the paths that the command names. One that does not exist has no effect."""
        paths: set[str] = set()
        for path, is_pattern in iter_argument_paths(words, mount=str(TOP), workdir=self._query.workdir):
            paths.update([path, *self._expand_pattern(path)] if is_pattern else [path])
        return paths

    def _expand_pattern(self, pattern: str) -> list[str]:
        """Return the matching paths as a shell does, without hidden files."""
        matches = [""]
        for step in pattern.split("/"):
            matches = [
                folder + entry.name + "/" * entry.is_folder
                for folder in matches
                if not folder or folder.endswith("/")
                for entry in self.list_entries(folder)
                if fnmatchcase(entry.name, step) and (step.startswith(".") or not entry.name.startswith("."))
            ]
        return [match.removesuffix("/") for match in matches]

    def _is_file(self, path: str) -> bool:
        folder = ""
        for step in re.split("(?<=/)", path):
            if folder not in self._query.listings:
                self.answer.to_list.append(folder)
                raise _IncompleteQueryError
            if step not in self._query.listings[folder]:
                return False
            folder += step
        return True

    def _read_project_file(self, path: str) -> bytes:
        if posixpath.basename(path) in UNREAD_FILES:
            return b""
        if (content := self.read_ignore_file(path)) is None and self.answer.to_read:
            raise _IncompleteQueryError
        return (content or b"")[:READ_MAX_BYTES]


def _split_command(query: Query) -> list[str]:
    """Return the words of all tasks. The form reports a command or a grid that cannot be read."""
    words: list[str] = []
    with suppress(ValueError, Refusal):
        words = shlex.split(query.command)
        words = ParameterGrid.parse(filter(None, map(str.strip, query.grid))).expand_words(words)
    return words


def answer_query(query: Query) -> Answer:
    """Return the omissions, or what is needed to find them. Raises Refusal for an invalid ignore file."""
    folder, words = _DescribedFolder(query), _split_command(query)
    try:
        required = folder.find_required_paths(words) if query.is_project else set()
    except _IncompleteQueryError:
        return folder.answer
    request = SelectionRequest(
        purpose=Purpose.UPLOAD if query.is_upload else Purpose.COPY,
        included=query.included | required,
        arguments=folder.find_argument_paths(words),
        uses_dockerignore=not query.is_project,
    )
    selection = select_files(folder, request, max_count=sys.maxsize)
    answer = folder.answer
    if answer.to_read:  # these files may make the rest needless
        return Answer(to_read=answer.to_read)
    if not (answer.to_list or answer.to_check):
        answer.omissions = [
            OmittedPath(
                path=omission.path,
                is_folder=omission.is_folder,
                is_withheld=omission.reasons == Reason.CREDENTIAL,
            )
            for omission in selection.omissions
        ]
    return answer


def main() -> None:
    """Answer the gzipped query on standard input, or exit with the reason for refusing it."""
    try:
        text = zlib.decompressobj(wbits=31).decompress(sys.stdin.buffer.read(), QUERY_MAX_BYTES)
        sys.stdout.write(answer_query(Query.model_validate_json(text)).model_dump_json())
    except Refusal as refusal:
        sys.exit(refusal.detail_with_hint)
    except zlib.error, ValidationError, ValueError, RecursionError:
        sys.exit("the description of the folder is invalid or too large")


if __name__ == "__main__":
    main()
