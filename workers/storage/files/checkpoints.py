"""Makes a checkpoint: a bundle of a job's newest results, with which another machine can continue the job.

The bundle has one entry for each path in `results`, named by its position. The successor's node takes the places from
the ensemble, so the site that sent the results cannot choose where they land.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from django.conf import settings
from django.utils import timezone

from capabilities.rules.statements import Statement
from deployments.lifecycle.allocation.services.checkpoints import (
    build_incomplete_results_refusal,
    find_last_copy,
    find_saved_results,
    iter_saved_results,
)
from deployments.models import Allocation
from deployments.rules.events import FIELD_MAX
from deployments.rules.failures import Cause
from deployments.spec.formats.entries import BUNDLE_CHUNK_BYTES
from deployments.spec.formats.results import AttemptResults
from deployments.statements.results import (
    ContinuesWithAttempt,
    ContinuesWithCopy,
    ResultEntriesSkipped,
    ResultsLost,
)
from node.workers.stopping import raise_if_stopping
from workers.storage.files.bundle_builder import BundleBuilder
from workers.storage.files.result_bundles import add_result_to_bundle
from workers.storage.files.results import find_saved_archive
from workers.storage.files.store import BundleStore

# This file lists the paths in the order of their positions, because a later version may have other `results`.
PATHS_FILE: Final = "paths.json"
SKIPPED_NAMED_MAX: Final = 10
# After these ends, a job's newest results may never come. It continues with the newest that this site has.
RESULTS_LOST_CAUSES: Final = frozenset({Cause.ABANDONED, Cause.NODE_LOST, Cause.STOPPED_THERE})


def add_checkpoint_paths(builder: BundleBuilder, paths: Sequence[str]) -> None:
    """Record in a checkpoint which path of the ensemble each of its entries belongs to."""
    builder.add_file(PATHS_FILE, json.dumps(list(paths)).encode())


def read_checkpoint_paths(store: BundleStore, digest: str) -> list[str] | None:
    """Return the path of each entry of a checkpoint; None if it does not say, as those of release 0.5."""
    with suppress(ValueError, RecursionError):  # another site may have written the file
        paths = json.loads(store.file(digest, PATHS_FILE, BUNDLE_CHUNK_BYTES) or b"")
        if isinstance(paths, list):
            return list(map(str, paths))
    return None


def make_checkpoint(instance: Allocation) -> tuple[str | None, Statement | None]:
    """Return the digest of an ended job's newest results, if it left any, and a note for its owner.

    Raise Refusal unless this site has all of them.
    """
    if instance.reason in RESULTS_LOST_CAUSES:
        return _choose_last_complete_results(instance)
    if (saved := find_saved_results(instance)) is None:
        return None, None
    return _pack_archive(instance, saved, require_saved_archive(instance, saved))


def require_saved_archive(instance: Allocation, saved: AttemptResults) -> Path:
    """Return the archive of these results. Raise Refusal unless this node has all of them."""
    archive = None if saved.losses else find_saved_archive(instance, saved)
    if archive is None:
        raise build_incomplete_results_refusal(instance, "; ".join(saved.losses) or "they are no longer kept")
    return archive


def _choose_last_complete_results(instance: Allocation) -> tuple[str | None, Statement | None]:
    """Return the newer of the last periodic copy, and the results of the last attempt that has ended."""
    copy = find_last_copy(instance)
    for saved in iter_saved_results(instance):
        if copy is not None and copy.attempt > saved.attempt:
            break
        if not saved.losses and (archive := find_saved_archive(instance, saved)):
            digest, note = _pack_archive(instance, saved, archive)
            return digest, note or ContinuesWithAttempt(saved.attempt)
    if copy is not None:
        return copy.digest, ContinuesWithCopy(copy.taken_at, chosen_at=timezone.now())
    if instance.started_at is None:
        return None, None
    return None, ResultsLost(instance.node.name)


def _pack_archive(instance: Allocation, saved: AttemptResults, archive: Path) -> tuple[str, Statement | None]:
    builder = BundleBuilder(
        BundleStore.for_owner(settings.DMS_HOME.root, instance.owner.did), lambda size: raise_if_stopping()
    )
    paths = saved.paths or instance.parsed_spec.results
    for position, place in enumerate(saved.places[: len(paths)]):
        if place:
            add_result_to_bundle(builder, instance, archive, place, str(position))
    add_checkpoint_paths(builder, paths)
    # Tools leave links to their own logs beside a checkpoint. Those must not cost the training.
    skipped = tuple(omission[:FIELD_MAX] for omission in builder.left_out[:SKIPPED_NAMED_MAX])
    return builder.finish().digest, ResultEntriesSkipped(skipped) if skipped else None
