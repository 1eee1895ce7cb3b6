"""Starts that begin together unpack a bundle once."""

import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.support.bundles import store_bundle
from workers.uploads.store import BundleStore
from workers.uploads.trees import ensure_bundle_tree


def test_concurrent_starts_unpack_a_bundle_only_once(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    digest, read = store_bundle(store := BundleStore(tmp_path), "text"), []

    def slowly(entry: object) -> list[bytes]:
        read.append(entry)
        time.sleep(0.2)
        return [b"text"]

    monkeypatch.setattr(store, "content", slowly)
    with ThreadPoolExecutor() as pool:
        found = list(pool.map(lambda _: (ensure_bundle_tree(store, digest) / "file").read_text(), range(3)))
    assert (found, len(read)) == (["text"] * 3, 1)
