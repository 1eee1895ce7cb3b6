"""A machine takes the release of its site from the database, and only the one that root of the host node signed."""

from pathlib import Path

import psycopg
import pytest

from capabilities.rules.refusal import Refusal
from dmsweb.launch.service import publication, release


@pytest.fixture
def taken(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> list[Path]:
    """What this machine took; nothing outside of the test's folder changes."""
    found: list[Path] = []

    def unpack(name, fill):
        folder = tmp_path / "unpacked" / name
        folder.mkdir(parents=True)
        fill(folder)
        return folder

    monkeypatch.setattr(publication, "SIGNING", tmp_path / "etc" / "release.key")
    monkeypatch.setattr(publication, "TRUSTED", tmp_path / "etc" / "release.signer")
    monkeypatch.setattr(release, "find_current", lambda: found[-1] if found else None)
    monkeypatch.setattr(release, "unpack", unpack)
    monkeypatch.setattr(release, "activate", found.append)
    monkeypatch.setattr(release, "delete_old_releases", lambda: None)
    return found


def made(folder: Path, name: str, size: int) -> Path:
    packages = folder / name / "lib" / "python3" / "site-packages"
    packages.mkdir(parents=True)
    (packages / "code.py").write_bytes(name.encode() * size)
    return folder / name


def test_machine_installs_only_releases_signed_by_the_root_it_joined(taken, postgres_url, tmp_path):
    publication.trust_release_signer(postgres_url)  # a site that offers nothing yet
    assert not publication.install_site_release(postgres_url, print)
    with psycopg.connect(postgres_url) as connection:  # as it was before releases were signed
        connection.execute("CREATE TABLE dms_release (name text, platform text, part integer, data bytea)")
    publication.publish_release(postgres_url, made(tmp_path, "0.2.0-a", 1))
    with pytest.raises(Refusal, match="not signed"):
        publication.install_site_release(postgres_url, print)
    publication.trust_release_signer(postgres_url)
    assert publication.install_site_release(postgres_url, print)
    assert not publication.install_site_release(postgres_url, print)
    publication.publish_release(postgres_url, made(tmp_path, "0.2.0-b", 1000))
    assert publication.install_site_release(postgres_url, print)
    assert [folder.name for folder in taken] == ["0.2.0-a", "0.2.0-b"]
    assert (taken[-1] / "code.py").read_bytes() == b"0.2.0-b" * 1000
    assert publication.SIGNING.stat().st_mode & 0o777 == 0o600


@pytest.mark.parametrize(
    "change",
    [
        "UPDATE dms_release SET name = '../../0.2.0-x'",
        "UPDATE dms_release SET data = data || 'x'",
        "UPDATE dms_release SET signature = 'x'",
    ],
)
def test_tampered_release_is_refused(taken, postgres_spare_url, tmp_path, change):
    publication.publish_release(postgres_spare_url, made(tmp_path, "0.2.0-a", 1))
    publication.trust_release_signer(postgres_spare_url)
    with psycopg.connect(postgres_spare_url) as connection:
        connection.execute(change)
    with pytest.raises(Refusal, match="not signed"):
        publication.install_site_release(postgres_spare_url, print)
    # Somebody else signs a release of their own.
    publication.SIGNING.unlink()
    publication.publish_release(postgres_spare_url, made(tmp_path, "0.2.0-y", 1))
    with pytest.raises(Refusal, match="not signed"):
        publication.install_site_release(postgres_spare_url, print)
    assert taken == []
    assert not (tmp_path / "unpacked").exists()
