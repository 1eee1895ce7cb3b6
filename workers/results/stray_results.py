"""Adds the files that a script has written outside its project to its results, behind those of its ensemble."""

import logging
import os
from dataclasses import replace
from typing import TYPE_CHECKING

from deployments.formats.entries import FILE, BundleEntry
from deployments.formats.selection.credentials import (
    has_credential_content,
    needs_content_check,
)
from deployments.models import Allocation
from deployments.results.rules.descriptions import Omission, OmissionKind
from workers.executors.base import ExecutorError, Streams
from workers.results.builder import ResultsBuilder
from workers.results.changes import list_excluded_paths
from workers.secrets.paths import list_secret_paths

if TYPE_CHECKING:
    from workers.results.saving import ResultsCollector

logger = logging.getLogger(__name__)


def collect_stray_results(
    allocation: Allocation, executor: Streams, collector: ResultsCollector, builder: ResultsBuilder
) -> list[str]:
    """Add the stray files, and return their places. What is missing of them never makes the results incomplete."""
    spec, position, omitted = allocation.parsed_spec, len(collector.places), len(collector.omissions)
    if allocation.workload.python is None or allocation.status != Allocation.Status.RUNNING:
        return []
    given = [*filter(None, collector.places), *list_excluded_paths(allocation), *list_secret_paths(spec)]
    try:
        stray = executor.find_stray_paths(allocation.execution_id, given)
    except ExecutorError as error:
        logger.warning("looking for the stray files of %s: %s", allocation.pk, error.detail)
        return []
    for place in stray.places:
        number = len(collector.places)
        builder.withhold(number, place, stray.withheld)
        collector.add(executor, allocation.execution_id, place)
        if not _drop_credentials(builder, number, place):
            builder.remove_position(number)
            collector.places.pop()
    if stray.has_more:
        collector.omissions.append(
            Omission(f"only {len(stray.places)} of its paths outside the project are kept")
        )
    collector.omissions[omitted:] = [
        replace(omission, kind=OmissionKind.SKIPPED) for omission in collector.omissions[omitted:]
    ]
    return collector.places[position:]


def _drop_credentials(builder: ResultsBuilder, position: int, place: str) -> bool:
    """Remove the files of a position whose content is a credential. Return whether it has others."""
    top, has_files = b"%d" % position, False
    for path, entry in list(builder.entries.items()):
        if entry.type == FILE and path.partition(b"/")[0] == top:
            if _is_credential(builder, place + os.fsdecode(path.removeprefix(top)), entry):
                del builder.entries[path]
            else:
                has_files = True
    return has_files


def _is_credential(builder: ResultsBuilder, path: str, entry: BundleEntry) -> bool:
    return needs_content_check(path, entry.size) and has_credential_content(
        path, next(builder.read_content(entry), b"")
    )
