"""An uploaded folder as the project folder of a compose file. No name in that file reaches the server's own disk."""

import posixpath
from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace

from capabilities.config.numbers import NUMBERS
from deployments.formats.bundle import Bundle, split_into_chunks
from deployments.formats.entries import (
    FILE,
    LINK,
    ROOT,
    BundleEntry,
    decode_file_name,
    describe_link_escape,
)
from deployments.formats.ignore import DMSIGNORE, DOCKERIGNORE
from deployments.formats.selection.credentials import is_credential_path
from deployments.formats.selection.model import Omission, Purpose, SelectionRequest
from deployments.formats.selection.select import select_files
from deployments.images.dockerfile import filter_copied
from deployments.uploads.committed_folder import (
    LINKS_MAX,
    CommittedFolder,
    list_named_exceptions,
    refuse_credentials,
)
from deployments.worker_interfaces import FileStore


class _Subfolder(CommittedFolder):
    """A part of an upload. Its ignore files may be links to other parts."""

    def __init__(
        self, store: FileStore, entries: Iterable[BundleEntry], read_file: Callable[[str], bytes | None]
    ) -> None:
        super().__init__(store, entries)
        self._read_file = read_file

    def read_ignore_file(self, path: str) -> bytes | None:
        return self._read_file(path)


class UploadedFolder:
    """Implements the translator's `ProjectFolder` for a bundle. Mounts and builds follow the rules of `deploy`."""

    def __init__(self, store: FileStore, digest: str) -> None:
        self._store, self._digest = store, digest
        self._has_credentials = bool(store.read_bundle(digest).credentials)
        self._entries = list(store.read_entries(digest))
        self._by_path = {decode_file_name(entry.path): entry for entry in self._entries}
        # By path and Dockerfile, which only a build context has.
        self._packed: dict[tuple[str, str | None], str] = {}
        self._withheld: dict[tuple[str, str], list[Omission]] = {}

    def read_bytes(self, name: str) -> bytes | None:
        """Return the content of a file; None if there is none, or it is larger than an ensemble."""
        entry = self._by_path.get(self._follow_links(name))
        if entry is None or entry.type != FILE or entry.size > NUMBERS.ensemble_max_bytes:
            return None
        return b"".join(self._store.content(entry))

    def read_beginning(self, name: str, max_bytes: int) -> bytes:
        """Return the first bytes of an existing file."""
        content = b""
        for chunk in self._store.content(self._by_path[self._follow_links(name)]):
            if len(content := content + chunk) >= max_bytes:
                break
        return content[:max_bytes]

    def read_text(self, name: str) -> str | None:
        """Return the same as text."""
        try:
            return None if (content := self.read_bytes(name)) is None else content.decode()
        except UnicodeDecodeError:
            return None

    def detect_kind(self, name: str) -> str:
        """Return `file` or `folder`, and an empty text for anything else."""
        entry = self._by_path.get(self._follow_links(name))
        return entry.type if entry and entry.type != LINK else ""

    def read_mode(self, name: str) -> int:
        """Return the mode of an existing file."""
        return self._by_path[self._follow_links(name)].mode

    def read_mtime(self, name: str) -> str:
        """Return the time of an existing file, if the bundle has it."""
        return self._by_path[self._follow_links(name)].modified

    def resolve_path(self, name: str) -> str:
        """Return an absolute path that is the same for all names of one file or folder."""
        return posixpath.normpath(posixpath.join("/repository", self._follow_links(name)))

    def pack_path(self, name: str) -> str:
        """Return the digest of a bundle with only this file or folder. Raises Refusal if it would lack a credential."""
        path = self._follow_links(name)
        if (path, None) not in self._packed:
            entries = list(self._iter_subtree(path))
            if entries[0].type != FILE:  # a single file has been named, so it always travels
                entries, withheld = self._select_entries(
                    path, entries, SelectionRequest(purpose=Purpose.COPY)
                )
                remedy = f"name them in {posixpath.normpath(f'{path}/{DMSIGNORE}')}"
                refuse_credentials(
                    f"the mounted folder {name} has", _list_paths(path, withheld), remedy=remedy
                )
            is_whole = path == "." and len(entries) == len(self._entries) and not self._has_credentials
            self._packed[path, None] = self._digest if is_whole else self._store_bundle(entries)
        return self._packed[path, None]

    def pack_build_context(self, name: str, dockerfile: str, *, inline: str = "") -> str:
        """Return that of a build context. It has no times and no ignored files, so that those cause no new build."""
        path = self._follow_links(name)
        if (path, dockerfile) not in self._packed:
            request = SelectionRequest(purpose=Purpose.BUILD, dockerfile=dockerfile)
            entries, self._withheld[path, dockerfile] = self._select_entries(
                path, list(self._iter_subtree(path)), request
            )
            self._packed[path, dockerfile] = self._store_bundle(
                replace(entry, modified="") for entry in entries
            )
        if withheld := self._withheld[path, dockerfile]:
            copied = filter_copied(inline or self.read_text(posixpath.join(path, dockerfile)) or "", withheld)
            remedy = f"name them in {posixpath.normpath(f'{path}/{DOCKERIGNORE}')}"
            refuse_credentials(f"the build of {name} would copy", _list_paths(path, copied), remedy=remedy)
        return self._packed[path, dockerfile]

    def _select_entries(
        self, path: str, entries: list[BundleEntry], request: SelectionRequest
    ) -> tuple[list[BundleEntry], list[Omission]]:
        """Return the entries of a folder that travel, and the credentials that no ignore file names."""
        folder = _Subfolder(self._store, entries, lambda file: self.read_bytes(f"{path}/{file}"))
        selection = select_files(folder, replace(request, included=self._list_included_paths(path)))
        sent = [entry for entry in entries if not (entry.path_segments and selection.matches(entry.path))]
        return sent, selection.withheld_credentials

    def _list_included_paths(self, folder: str) -> set[str]:
        """Return the paths in a folder that the project's `.dmsignore` sends. The empty one sends all credentials."""
        # Whoever names a folder such as `.ssh` means the keys in it.
        if not self._has_credentials or is_credential_path(folder):
            return {""}
        exceptions = list_named_exceptions(self.read_bytes(DMSIGNORE), self._entries)
        return {path.removeprefix(f"{folder}/") for path in exceptions if path.startswith(f"{folder}/")}

    def _follow_links(self, name: str) -> str:
        path = posixpath.normpath(name)
        for _ in range(LINKS_MAX):
            if (link := self._find_first_link(path)) is None:
                break
            link_path = decode_file_name(link.path)
            target = posixpath.join(posixpath.dirname(link_path), decode_file_name(link.to))
            path = posixpath.normpath(target + path.removeprefix(link_path))
        return path

    def _find_first_link(self, path: str) -> BundleEntry | None:
        prefix = ""
        for segment in path.split("/"):
            prefix = posixpath.join(prefix, segment)
            entry = self._by_path.get(prefix)
            if entry is None or entry.type == LINK:
                return entry
        return None

    def _iter_subtree(self, path: str) -> Iterator[BundleEntry]:
        """Yield a file, or a folder with its content, as the top of a bundle. Links that lead out of it are dropped."""
        top = self._by_path[path]
        prefix = top.path_segments
        yield replace(top, path=prefix[-1] if top.type == FILE else ROOT)
        start = bisect_right(self._entries, prefix, key=lambda entry: entry.path_segments)
        for index in range(start, len(self._entries)):
            entry = self._entries[index]
            if entry.path_segments[: len(prefix)] != prefix:
                return
            segments = entry.path_segments[len(prefix) :]
            if entry.type != LINK or not describe_link_escape(entry.to, len(segments) - 1):
                yield replace(entry, path=b"/".join(segments))

    def _store_bundle(self, subtree: Iterable[BundleEntry]) -> str:
        entries = list(subtree)
        # A bundle must use a shared chunk up to its end, so each small file gets a chunk of its own.
        for entry in entries:
            if entry.within:
                self._store.add_all(list(self._store.content(entry)))
        lines = (replace(entry, within=None).to_json_line() for entry in entries)
        listing = self._store.add_all(list(split_into_chunks(lines)))
        bundle = Bundle(entries[0].type, len(entries), sum(entry.size for entry in entries), tuple(listing))
        self._store.add_all([bundle.document()])
        return self._store.commit_bundle(bundle.digest).digest


def _list_paths(folder: str, omissions: Iterable[Omission]) -> list[str]:
    return [posixpath.normpath(f"{folder}/{omission.path}") for omission in omissions]
