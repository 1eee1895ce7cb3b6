"""Passes results to the work that has waited for them: as one bundle, or as changes to its upload."""

import os
import posixpath
from collections.abc import Iterator, Sequence
from dataclasses import replace

from django.conf import settings

from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from deployments.chains.waits import build_never_met_refusal
from deployments.code.rules.files import is_code_name, is_settings_name
from deployments.formats.entries import (
    FOLDER,
    LINK,
    ROOT,
    BundleEntry,
    decode_file_name,
    describe_link_escape,
)
from deployments.formats.ignore import DMSIGNORE
from deployments.formats.selection.gitignore import GITIGNORE
from deployments.formats.selection.local_git_rules import LocalGitRules
from deployments.formats.selection.model import SelectionRequest
from deployments.formats.selection.select import select_files
from deployments.models import Allocation, ResultsVersion
from deployments.results.reader import ResultsReader
from deployments.results.versions import load_recorded_results
from deployments.uploads.committed_folder import CommittedFolder
from node.machines.rules.quantities import format_byte_size
from node.workers.stopping import raise_if_stopping
from workers.results.finding import find_final_results
from workers.results.store import open_version
from workers.uploads.store import BundleStore, MissingChunkError
from workers.volumes.bundle_builder import BundleBuilder, store_folder_bundle


def bundle_results(owner: Identity, sources: Sequence[tuple[str, Allocation]]) -> str:
    """Store each result below its folder, under the path that its ensemble gives it. Return the bundle's digest.

    Raise Refusal if the site lacks some of what an allocation has left, or if work that has succeeded has left nothing.
    """
    builder = BundleBuilder(BundleStore.for_owner(settings.DMS_HOME.root, owner.did), _check_growth)
    _require_some_result([allocation for _, allocation in sources])
    for folder, allocation in sources:
        spec = allocation.parsed_spec
        if not spec.results or (version := require_complete_version(allocation)) is None:
            continue
        reader = open_version(version)
        # Without named results, the job's changes keep their paths within its folder.
        for path, name in [(path, path) for path in spec.named_results] or [(spec.keep_changes, "")]:
            if path in version.place_by_path:
                top = posixpath.normpath(f"/{folder}{posixpath.normpath(f'/{name}')}").strip("/")
                _add_result(builder, reader, path, os.fsencode(top))
    if builder.left_out:
        raise build_never_met_refusal(f"the results cannot be mounted: {builder.left_out[0]}")
    return builder.finish().digest


def _check_growth(size_bytes: int) -> None:
    """End early, because the results of a lender may name the same chunks for terabytes."""
    raise_if_stopping()
    if size_bytes > NUMBERS.files_max_bytes:
        limit = format_byte_size(NUMBERS.files_max_bytes)
        raise build_never_met_refusal(
            f"the results cannot be mounted: they have more than {limit} (DMS_FILES_MAX_BYTES)"
        )


def _require_some_result(allocations: Sequence[Allocation]) -> None:
    """Raise Refusal if all have succeeded without writing a result, which mostly means that a path is misspelled.

    After a failure, the input may be empty: only work that has asked to run after any end gets that far.
    """
    declaring = [allocation for allocation in allocations if allocation.parsed_spec.named_results]
    for allocation in declaring:
        left = load_recorded_results(allocation)
        places = left.places[: len(allocation.parsed_spec.named_results)]
        wrote_none = bool(places) and not any(places) and not left.losses
        if allocation.status != Allocation.Status.COMPLETED or not wrote_none:
            return
    if declaring:
        paths = ", ".join(declaring[0].parsed_spec.named_results)
        raise build_never_met_refusal(
            f"{declaring[0].deployment.name} has written none of its results: {paths}"
        )


def _add_result(builder: BundleBuilder, reader: ResultsReader, path: str, top: bytes) -> None:
    """Add a file or folder of the results under another name. Links that lead out of it stay behind."""
    try:
        for entry in reader.iter_entries(reader.resolve(path)):
            if entry.type == LINK and describe_link_escape(entry.to, len(entry.path_segments) - 1):
                continue
            # The results may be those of another person, whose store is another one.
            chunks = builder.store_content(reader.read_file(entry))
            name = top if entry.path == ROOT else posixpath.join(top, entry.path)
            builder.add_entry(replace(entry, path=name or ROOT, chunks=chunks, within=None, owner=None))
    except Refusal as refusal:
        if not (isinstance(refusal, MissingChunkError) or refusal.code == "no_results"):
            raise
        name_of_work = reader.version.allocation.deployment.name
        raise build_never_met_refusal(
            f"the results of {name_of_work} cannot be read: {refusal.detail}"
        ) from None


def require_complete_version(allocation: Allocation) -> ResultsVersion | None:
    """Return the results of the last attempt; None if it has left none. Raise Refusal if some are missing."""
    version = find_final_results(allocation)
    if version is not None and version.attempt != allocation.attempt:
        version = None
    left = load_recorded_results(allocation)
    if allocation.status == Allocation.Status.COMPLETED:
        wrote_none = bool(left.places) and not any(left.places)
        incomplete = bool(left.losses) or (version is None and not wrote_none)
    else:  # it may have failed before it could write anything
        incomplete = bool(left.retained_paths or (version and any(left.places) and left.losses))
    if incomplete:
        reason = "; ".join(left.left_out) or "they have not come, or are no longer kept"
        raise build_never_met_refusal(
            f"this site does not have all results of {allocation.deployment.name}: {reason}"
        )
    return version


def apply_results_to_upload(
    owner: Identity, digest: str, jobs: Sequence[Allocation], *, git_rules: LocalGitRules | None
) -> str:
    """Return the digest of the updated upload. Raise Refusal if the site lacks some results, or it gets too large.

    Results are private if they were made on this site's machines, and Git ignores them. They stay out, unless there
    are no `git_rules`.
    """
    store = BundleStore.for_owner(settings.DMS_HOME.root, owner.did)
    entries = {entry.path: entry for entry in store.read_entries(digest)}
    for job in jobs:
        version = require_complete_version(job)
        if version is None or job.parsed_spec.keep_changes not in version.place_by_path:
            continue
        reader = open_version(version)
        top = reader.resolve(job.parsed_spec.keep_changes)
        for name in reader.deleted_names:
            path = name.removeprefix(top + b"/")
            if path in entries and not _is_protected(entries[path], entries):
                del entries[path]
        is_from_lender = bool(job.node and job.node.site)
        usable = _iter_usable_results(
            store, reader, top, entries, git_rules=None if is_from_lender else git_rules
        )
        entries |= {entry.path: entry for entry in usable}
    return store.commit_bundle(store_folder_bundle(store, _list_reachable(entries)).digest).digest


def _iter_usable_results(
    store: BundleStore,
    reader: ResultsReader,
    top: bytes,
    uploaded: dict[bytes, BundleEntry],
    *,
    git_rules: LocalGitRules | None,
) -> Iterator[BundleEntry]:
    """Yield the results that would have come back under their names, and would then have travelled."""
    # A link in place of a folder, such as `conf`, would replace the protected files in it.
    occupied = {
        b"/".join(entry.path_segments[:depth])
        for entry in uploaded.values()
        for depth in range(1, len(entry.path_segments))
    }
    results = [
        entry
        for entry in reader.iter_entries(top)
        if entry.path != ROOT
        and not _is_protected(entry, uploaded)
        and (entry.type == FOLDER or entry.path not in occupied)
    ]
    by_name = {decode_file_name(path): entry for path, entry in uploaded.items()}
    ignore_files = [
        entry for path, entry in by_name.items() if path == DMSIGNORE or posixpath.basename(path) == GITIGNORE
    ]
    selection = select_files(
        CommittedFolder(store, [*ignore_files, *results], git_rules=git_rules),
        SelectionRequest(results=by_name.keys(), uses_dockerignore=False),  # what has travelled may change
    )
    for entry in results:
        raise_if_stopping()
        leads_out = entry.type == LINK and describe_link_escape(entry.to, len(entry.path_segments) - 1)
        is_known_folder = (
            entry.type == FOLDER and entry.path in uploaded and uploaded[entry.path].type == FOLDER
        )
        if not (selection.matches(entry.path) or leads_out or is_known_folder):
            # A small file shares its chunk with others, which may have to stay at home.
            chunks = (store.add(b"".join(reader.read_file(entry))),) if entry.within else entry.chunks
            yield replace(entry, mode=entry.mode or 0o755, chunks=chunks, within=None, owner=None)


def _is_protected(entry: BundleEntry, uploaded: dict[bytes, BundleEntry]) -> bool:
    """Say whether a lender could run its own code in the next job by changing this entry."""
    path = decode_file_name(entry.path)
    name, existing = posixpath.basename(path), uploaded.get(entry.path)
    if path.startswith("."):
        return True
    if existing and existing.type != FOLDER:
        return is_code_name(name) or is_settings_name(name) or bool(existing.mode & 0o100)
    return entry.type != FOLDER and is_code_name(name)


def _list_reachable(entries: dict[bytes, BundleEntry]) -> list[BundleEntry]:
    """Return the entries in the order of a bundle. A deleted folder stays for its protected files."""
    reachable = {ROOT: entries[ROOT]}
    for entry in sorted(entries.values(), key=lambda entry: entry.path_segments):
        above = [b"/".join(entry.path_segments[:depth]) for depth in range(1, len(entry.path_segments))]
        if all(path not in entries or entries[path].type == FOLDER for path in above):
            reachable |= {path: BundleEntry(path, FOLDER, 0o755) for path in above if path not in reachable}
            reachable[entry.path] = entry
    return list(reachable.values())
