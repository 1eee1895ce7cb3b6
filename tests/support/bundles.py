"""Bundles of one file, for tests that need results or a dataset."""

from deployments.ensemble.workload.files import FileSpec
from workers.docker.rules.container import pack_inline_files
from workers.uploads.store import BundleStore
from workers.volumes.bundle_builder import BundleBuilder


def store_bundle(store: BundleStore, content: str) -> str:
    """Store a bundle whose only file has this content, and return its digest."""
    packing = BundleBuilder(store, lambda size: None)
    packing.add([pack_inline_files([FileSpec(path="/file", content=content)])])
    return packing.finish().digest
