"""Decides which files of an upload stay for as long as its job exists.

The whole upload expires like any other, because it may have gigabytes of data and earlier checkpoints.
"""

from collections.abc import Iterable
from itertools import accumulate
from typing import Final

from deployments.code.rules.files import is_code_entry
from deployments.formats.bundle import compute_chunk_digest
from deployments.formats.entries import BundleEntry

# A program also needs files that do not look like code, such as its prompts, or the README that its build reads.
OTHER_FILES_MAX_BYTES: Final = 64 << 20


def select_lasting_entries(entries: Iterable[BundleEntry]) -> list[BundleEntry]:
    """Return the code, the folders and links, and the smallest other files, in their order."""
    entries = list(entries)
    others = sorted((entry for entry in entries if not is_code_entry(entry)), key=lambda entry: entry.size)
    totals = accumulate(entry.size for entry in others)
    expiring = {
        entry.path for entry, total in zip(others, totals, strict=True) if total > OTHER_FILES_MAX_BYTES
    }
    return [entry for entry in entries if entry.path not in expiring]


def derive_lasting_digest(upload: str) -> str:
    """Return the name under which a store keeps those entries of an upload."""
    return compute_chunk_digest(f"the code of {upload}".encode())
