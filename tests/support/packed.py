"""Bundles of one file, for tests that need results or a dataset."""

from __future__ import annotations

from deployments.spec.ensemble.workload.files import FileSpec
from workers.executors.docker.rules.container import files_archive
from workers.storage.files.packing import Packing
from workers.storage.files.store import Store


def packed(store: Store, content: str) -> str:
    """Store a bundle whose only file has this content, and return its digest."""
    packing = Packing(store, lambda size: None)
    packing.add([files_archive([FileSpec(path="/file", content=content)])])
    return packing.finish().digest
