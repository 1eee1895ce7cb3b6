"""Bundles of one file, for tests that need results or a dataset."""

from deployments.spec.ensemble.workload.files import FileSpec
from workers.executors.docker.rules.container import pack_inline_files
from workers.storage.files.bundle_builder import BundleBuilder
from workers.storage.files.store import BundleStore


def store_bundle(store: BundleStore, content: str) -> str:
    """Store a bundle whose only file has this content, and return its digest."""
    packing = BundleBuilder(store, lambda size: None)
    packing.add([pack_inline_files([FileSpec(path="/file", content=content)])])
    return packing.finish().digest
