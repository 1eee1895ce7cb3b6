"""Selects the files of a folder that only a browser can read. The program reads a `Query`, and prints an `Answer`.

The browser describes the folder step by step: each answer asks for what is still missing, until it has the omissions.
So no ignored folder is listed, and the content of a possible credential never leaves the browser.
"""

from __future__ import annotations

import base64
import sys
import zlib
from collections.abc import Sequence
from typing import Final

from pydantic import BaseModel, ValidationError

from capabilities.rules.refusal import Refusal
from deployments.spec.formats.selection.credentials import CONTENT_READ_BYTES, CREDENTIAL_CONTENT
from deployments.spec.formats.selection.gitignore import GitIgnoreFile, GitPatterns, GitScope
from deployments.spec.formats.selection.model import FolderEntry, Purpose, Reason, SelectionRequest
from deployments.spec.formats.selection.select import select_files

QUERY_MAX_BYTES: Final = 32 << 20


class Query(BaseModel):
    """The known parts of the folder. The path of a folder is empty or ends with a slash, as does its name."""

    is_upload: bool
    included: set[str] = set()
    listings: dict[str, list[str]] = {}
    # In base64, because the encoding of an ignore file is unknown. None: there is no such file.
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
    credential_pattern: str = CREDENTIAL_CONTENT.pattern
    check_bytes: int = CONTENT_READ_BYTES
    omissions: list[OmittedPath] = []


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
        if path not in self._query.has_credentials:
            self.answer.to_check.append(path)
        return self._query.has_credentials.get(path, False)

    def find_git_scope(self, folder: str) -> GitScope:
        path = f"{folder}.git/info/exclude"
        patterns = GitPatterns(self.read_ignore_file(path) or b"", path)
        return GitScope((GitIgnoreFile("", patterns),), root=folder)


def answer_query(query: Query) -> Answer:
    """Return the omissions, or what is needed to find them. Raises Refusal for an invalid ignore file."""
    folder = _DescribedFolder(query)
    purpose = Purpose.UPLOAD if query.is_upload else Purpose.COPY
    selection = select_files(
        folder, SelectionRequest(purpose=purpose, included=query.included), max_count=sys.maxsize
    )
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
    except (zlib.error, ValidationError, ValueError, RecursionError):
        sys.exit("the description of the folder is invalid or too large")


if __name__ == "__main__":
    main()
