"""Keeps the credentials in a tar archive on this site. They arrive, because a compose file reads its `.env`."""

from collections.abc import Iterable, Sequence
from typing import Final

from capabilities.rules.refusal import Refusal
from deployments.formats.entries import FILE, BundleEntry, decode_file_name
from deployments.formats.ignore import DMSIGNORE, IgnorePatterns
from deployments.formats.selection.credentials import is_credential_path
from deployments.formats.selection.model import Purpose, SelectionRequest
from deployments.formats.selection.select import select_files
from deployments.uploads.committed_folder import CommittedFolder
from deployments.worker_interfaces import FileStore

NAMED_MAX: Final = 5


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
