"""Makes one bundle of the results of allocations, for the work that has waited for them."""

from __future__ import annotations

import os
import posixpath
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from django.conf import settings

from capabilities.models import Identity
from deployments.lifecycle.chain.waits import build_never_met_refusal
from deployments.models import Allocation
from deployments.spec.formats.archives import InvalidArchiveError, extract_subarchive, open_archive_file
from deployments.spec.formats.results import AttemptResults
from deployments.storage.files.services import load_recorded_results
from node.workers.stopping import raise_if_stopping
from workers.storage.files.bundle_builder import BundleBuilder
from workers.storage.files.results import find_results_archive
from workers.storage.files.store import BundleStore
from workers.streams.log.storage import get_attempt_folder


def bundle_results(owner: Identity, sources: Sequence[tuple[str, Allocation]]) -> str:
    """Store each result below its folder, under the path that its ensemble gives it. Return the bundle's digest.

    Raise Refusal if the site lacks some of what an allocation has left, or if work that has succeeded has left nothing.
    """
    builder = BundleBuilder(
        BundleStore.for_owner(settings.DMS_HOME.root, owner.did), lambda size: raise_if_stopping()
    )
    _require_some_result([allocation for _, allocation in sources])
    for folder, allocation in sources:
        if not allocation.parsed_spec.results:
            continue
        left = load_recorded_results(allocation)
        archive = get_complete_archive(allocation, left)
        for declared, place in zip(allocation.parsed_spec.results, left.places, strict=False):
            if archive is None or not place:
                continue
            top = posixpath.normpath(f"/{folder}{posixpath.normpath(f'/{declared}')}").strip("/") or "."
            add_result_to_bundle(builder, allocation, archive, place, top)
    if builder.left_out:
        raise build_never_met_refusal(f"the results cannot be mounted: {builder.left_out[0]}")
    return builder.finish().digest


def _require_some_result(allocations: Sequence[Allocation]) -> None:
    """Raise Refusal if all have succeeded without writing a result, which mostly means that a path is misspelled.

    After a failure, the input may be empty: only work that has asked to run after any end gets that far.
    """
    declaring = [allocation for allocation in allocations if allocation.parsed_spec.results]
    for allocation in declaring:
        left = load_recorded_results(allocation)
        wrote_none = bool(left.places) and not any(left.places) and not left.losses
        if allocation.status != Allocation.Status.COMPLETED or not wrote_none:
            return
    if declaring:
        paths = ", ".join(declaring[0].parsed_spec.results)
        raise build_never_met_refusal(
            f"{declaring[0].deployment.name} has written none of its results: {paths}"
        )


def add_result_to_bundle(
    builder: BundleBuilder, allocation: Allocation, archive: Path, place: str, name: str
) -> None:
    """Add the file or folder at `place` of an allocation's results to a bundle, under another name."""
    try:
        with open_archive_file(archive) as file, suppress(KeyError):
            builder.add(extract_subarchive(file, os.fsencode(place.strip("/")), os.fsencode(name)))
    except InvalidArchiveError as error:
        raise build_never_met_refusal(
            f"the results of {allocation.deployment.name} cannot be read: {error}"
        ) from None


def get_complete_archive(allocation: Allocation, left: AttemptResults) -> Path | None:
    """Return the results of the last attempt; None if it has left none. Raise Refusal if some are missing."""
    archive = find_results_archive(allocation)
    if archive is not None and archive.parent != get_attempt_folder(allocation, allocation.attempt):
        archive = None
    if allocation.status == Allocation.Status.COMPLETED:
        wrote_none = bool(left.places) and not any(left.places)
        incomplete = bool(left.losses) or (archive is None and not wrote_none)
    else:  # it may have failed before it could write anything
        incomplete = bool(left.retained_paths or (archive and any(left.places) and left.losses))
    if incomplete:
        reason = "; ".join(left.left_out) or "they have not come, or are no longer kept"
        raise build_never_met_refusal(
            f"this site does not have all results of {allocation.deployment.name}: {reason}"
        )
    return archive
