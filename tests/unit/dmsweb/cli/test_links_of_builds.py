"""Links that lead out of a folder travel only for an image, and only a build sees them."""

import io
import tarfile
from pathlib import Path

import pytest

from deployments.formats.entries import (
    FOLDER,
    LINK,
    ROOT,
    BundleEntry,
    InvalidBundleError,
    include_external_links,
)
from dmsweb.client.selection.complete import select_build_context
from dmsweb.client.uploads.scan import scan_into_bundle
from workers.uploads.inputs import BundleBuildContext
from workers.uploads.store import BundleStore
from workers.uploads.trees import ensure_bundle_tree


def test_external_symlink_is_included_only_in_build_contexts(tmp_path: Path) -> None:
    top, store = tmp_path / "top", BundleStore(tmp_path / "store")
    (top / "enabled").mkdir(parents=True)
    (top / "enabled/site").symlink_to("/etc/available/site")
    (top / "ignored").symlink_to("/etc")
    (top / ".dockerignore").write_text("ignored\n.dockerignore\n")
    assert len(scan_into_bundle(top).left_out) == 2
    ignored = select_build_context(top, "", set())
    found = scan_into_bundle(top, lambda _, data: store.add(data), ignored=ignored, for_image=True)
    assert not found.left_out
    store.commit_bundle(found.digest)
    folder = BundleBuildContext(store, found.digest, lambda: None, refetchable=False)
    assert list(folder.entries())[2:] == [BundleEntry(b"enabled/site", LINK, to=b"/etc/available/site")]
    assert not any(path.is_symlink() for path in ensure_bundle_tree(store, found.digest).rglob("*"))
    with tarfile.open(fileobj=io.BytesIO(b"".join(folder.archive({}, [""])))) as archive:
        assert not any(entry.issym() for entry in archive)


def test_external_symlink_with_entries_below_it_is_dropped() -> None:
    entries = [
        BundleEntry(ROOT, FOLDER, links=((b"a", b"/etc"),)),
        BundleEntry(b"a", FOLDER),
        BundleEntry(b"a/b", FOLDER),
    ]
    assert [entry.type for entry in include_external_links(entries)] == [FOLDER] * 3


@pytest.mark.parametrize("links", ['{"a/b":"/x"}', '{"..":"/x"}', '{"a":""}', '{"a":1}', '["a"]'])
def test_a_link_without_a_valid_name_or_target_is_refused(links: str) -> None:
    with pytest.raises(InvalidBundleError):
        BundleEntry.parse(f'{{"path":".","type":"folder","mode":493,"links":{links}}}'.encode())
