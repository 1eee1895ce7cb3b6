"""A stored folder as `select_files` reads it, and the credentials in an archive, which must stay on this site."""

import os
import posixpath
from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import Final

from capabilities.rules.refusal import Refusal
from deployments.formats.entries import FILE, FOLDER, LINK, BundleEntry, decode_file_name
from deployments.formats.ignore import DMSIGNORE, IgnorePatterns
from deployments.formats.selection.credentials import has_credential_content, is_credential_path
from deployments.formats.selection.gitignore import GITIGNORE, GitScope
from deployments.formats.selection.local_git_rules import LocalGitRules
from deployments.formats.selection.model import FolderEntry, Purpose, SelectionRequest
from deployments.formats.selection.select import select_files
from deployments.worker_interfaces import FileStore

LINKS_MAX = 8

NAMED_MAX: Final = 5


class CommittedFolder:
    """Implements `FolderSource` for stored files. Without `git_rules`, Git ignores nothing, as in a commit."""

    def __init__(
        self, store: FileStore, entries: Iterable[BundleEntry], *, git_rules: LocalGitRules | None = None
    ) -> None:
        self._store, self._git_rules = store, git_rules
        self._entries = {decode_file_name(entry.path): entry for entry in entries if entry.path_segments}
        self._children = defaultdict[str, list[FolderEntry]](list)
        for path, entry in self._entries.items():
            folder, slash, name = path.rpartition("/")
            self._children[folder + slash].append(FolderEntry(name, entry.type == FOLDER, entry.size))
        if git_rules:  # the selection looks for rules only where it sees these names
            for path in git_rules.gitignores.keys() - self._entries.keys():
                self._children[path.removesuffix(GITIGNORE)].append(FolderEntry(GITIGNORE, is_folder=False))
            for folder in git_rules.repositories:
                self._children[folder].append(FolderEntry(".git", is_folder=True))

    def list_entries(self, folder: str) -> list[FolderEntry]:
        """Return the content of a folder."""
        return self._children[folder]

    def read_ignore_file(self, path: str) -> bytes | None:
        """Return the content of a file; None if there is none. Raises Refusal for a link that leads nowhere."""
        if self._git_rules and path in self._git_rules.gitignores:
            return os.fsencode(self._git_rules.gitignores[path])
        if path not in self._entries or (posixpath.basename(path) == GITIGNORE and not self._git_rules):
            return None
        target = path
        for _ in range(LINKS_MAX):
            if (entry := self._entries.get(target)) is None or entry.type != LINK:
                break
            target = posixpath.normpath(posixpath.join(posixpath.dirname(target), decode_file_name(entry.to)))
        if entry is None or entry.type != FILE:
            raise Refusal("unreadable_file", f"{path} of the repository is no file", status=422)
        return self._read_first_chunk(entry)

    def has_credential_content(self, path: str) -> bool:
        """Say whether a file has a password, a token or a private key in it."""
        return has_credential_content(path, self._read_first_chunk(self._entries[path]))

    def find_git_scope(self, folder: str) -> GitScope | None:
        """Return the scope of the repository that the person has in this folder; None if there is none."""
        rules = self._git_rules.repositories.get(folder) if self._git_rules else None
        return rules.build_scope(folder) if rules else None

    def _read_first_chunk(self, entry: BundleEntry) -> bytes:
        return next(self._store.content(entry), b"")  # a chunk is larger than an ignore file may be


def list_archive_credentials(store: FileStore, entries: Sequence[BundleEntry]) -> tuple[str, ...]:
    """Return the first credentials that no exception in `.dmsignore` sends. Raises Refusal for an invalid one."""
    folder = CommittedFolder(store, entries)
    included = list_named_exceptions(folder.read_ignore_file(DMSIGNORE), entries)
    # An ensemble mounts the archive as it is, so its ignored files count, too.
    request = SelectionRequest(purpose=Purpose.COPY, included=included, uses_dmsignore=False)
    return tuple(omission.path for omission in select_files(folder, request).withheld_credentials[:NAMED_MAX])


def list_named_exceptions(dmsignore: bytes | None, entries: Iterable[BundleEntry]) -> set[str]:
    """Return the files and credentials that a `.dmsignore` sends. Another folder travels without its credentials."""
    if not dmsignore:
        return set()
    files = {decode_file_name(entry.path) for entry in entries if entry.type == FILE}
    exceptions = IgnorePatterns(dmsignore, DMSIGNORE).literal_exceptions
    return {path for path in exceptions if path in files or is_credential_path(path)}


def refuse_credentials(subject: str, paths: Sequence[str], *, remedy: str) -> None:
    """Raise Refusal if there are any paths. `remedy` says how to do without them."""
    if paths:
        raise Refusal(
            "credentials_withheld",
            f"{subject} credentials, which are not sent unasked: {', '.join(paths[:NAMED_MAX])}",
            status=422,
            hint=f"to send one, write !PATH in the archive's {DMSIGNORE}; to do without them, {remedy}",
        )
