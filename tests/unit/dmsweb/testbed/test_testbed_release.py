"""An unpacked release shares no files with this checkout."""

import tarfile

import pytest

from dmsweb.testbed import release

pytestmark = pytest.mark.ci


def test_a_release_cannot_overwrite_the_browser_libraries_of_the_checkout(tmp_path, monkeypatch):
    checkout, unpacked, archive = tmp_path / "checkout", tmp_path / "release", tmp_path / "source.tar.gz"
    icons = "static/vendor/icons.svg"
    (checkout / icons).parent.mkdir(parents=True)
    (checkout / icons).write_text("new")
    monkeypatch.setattr(release, "ROOT", checkout)
    with tarfile.open(archive, "w:gz") as tar:
        tar.addfile(tarfile.TarInfo("manage.py"))

    release.unpack(str(archive), unpacked)
    assert (unpacked / icons).read_text() == "new"
    (unpacked / icons).write_text("old")
    assert (checkout / icons).read_text() == "new"
