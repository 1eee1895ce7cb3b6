"""A stored folder, as `select_files` reads it."""

import posixpath
from collections import defaultdict
from collections.abc import Iterable

from capabilities.rules.refusal import Refusal
from deployments.access.worker_interfaces import FileStore
from deployments.spec.formats.entries import FILE, FOLDER, LINK, BundleEntry, decode_file_name
from deployments.spec.formats.selection.credentials import has_credential_content
from deployments.spec.formats.selection.gitignore import GITIGNORE, GitScope
from deployments.spec.formats.selection.model import FolderEntry
from deployments.storage.files.services import LINKS_MAX


class CommittedFolder:
    """Implements `FolderSource` for stored files. No `.gitignore` applies to a commit, because Git tracks it all."""

    def __init__(
        self, store: FileStore, entries: Iterable[BundleEntry], *, uses_gitignore: bool = False
    ) -> None:
        self._store, self._uses_gitignore = store, uses_gitignore
        self._entries = {decode_file_name(entry.path): entry for entry in entries if entry.path_segments}
        self._children = defaultdict[str, list[FolderEntry]](list)
        for path, entry in self._entries.items():
            folder, slash, name = path.rpartition("/")
            self._children[folder + slash].append(FolderEntry(name, entry.type == FOLDER, entry.size))

    def list_entries(self, folder: str) -> list[FolderEntry]:
        """Return the content of a folder."""
        return self._children[folder]

    def read_ignore_file(self, path: str) -> bytes | None:
        """Return the content of a file; None if there is none. Raises Refusal for a link that leads nowhere."""
        if path not in self._entries or (posixpath.basename(path) == GITIGNORE and not self._uses_gitignore):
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
        return has_credential_content(self._read_first_chunk(self._entries[path]))

    def find_git_scope(self, folder: str) -> GitScope | None:
        """Return None, because a commit has no repository in it."""
        return None

    def _read_first_chunk(self, entry: BundleEntry) -> bytes:
        return next(self._store.content(entry), b"")  # a chunk is larger than an ignore file may be
