"""The copy of the databases that goes before an upgrade."""

import errno
from unittest.mock import Mock

import pytest

from capabilities.rules.refusal import Refusal
from dmsweb.launch.service import site_data
from dmsweb.setup import upgrade

pytestmark = pytest.mark.django_db(databases="__all__")


@pytest.fixture
def folder(tmp_path):
    earlier = tmp_path / upgrade.COPY
    earlier.mkdir()
    (earlier / "dms.sqlite3").write_text("earlier")
    return earlier


def test_failed_backup_copy_keeps_the_earlier_one_and_stops_the_upgrade(folder, monkeypatch):
    def full(into):
        (into / "dms.sqlite3").write_text("ha")
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(upgrade, "dump_databases", full)
    with pytest.raises(Refusal, match=r"nothing is upgraded.*No space left"):
        upgrade._back_up_databases(folder, lambda text: None)
    assert list(folder.parent.iterdir()) == [folder]
    assert (folder / "dms.sqlite3").read_text() == "earlier"


def test_complete_backup_copy_replaces_the_earlier_one(folder, monkeypatch):
    monkeypatch.setattr(upgrade, "dump_databases", lambda into: (into / "dms.sqlite3").write_text("new"))
    upgrade._back_up_databases(folder, lambda text: None)
    assert list(folder.parent.iterdir()) == [folder]
    assert (folder / "dms.sqlite3").read_text() == "new"


def test_service_install_keeps_the_earlier_copy_until_the_new_one_is_complete(folder, monkeypatch):
    monkeypatch.setattr(site_data, "dump_databases", Mock(side_effect=OSError))
    with pytest.raises(OSError):
        site_data._save(str(folder))
    assert (folder / "dms.sqlite3").read_text() == "earlier"
    monkeypatch.setattr(site_data, "dump_databases", lambda into: (into / "new").touch())
    site_data._save(str(folder))
    assert sorted(folder.parent.rglob("*")) == [folder, folder / "new"]
