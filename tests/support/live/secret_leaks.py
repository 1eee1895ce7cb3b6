"""Search the files of a site for the value of a secret."""

import tarfile
from collections.abc import Iterator
from pathlib import Path

from tests.support.testbed import BedSite

VALUE = "s3cr3t-Kx81vQ-of-the-test"
KEY = "-----BEGIN KEY-----\nbG9uZy1saW5lLW9mLWEta2V5LWluLWJhc2U2NA\n-----END KEY-----\n"


def list_files(folder: Path) -> Iterator[Path]:
    return (path for path in folder.rglob("*") if path.is_file() and not path.is_symlink())


def find_leaking_files(site: BedSite, backup: Path) -> list[str]:
    """Return the files of a site, and of its backup, that contain a part of a value."""
    needles = [VALUE.encode(), KEY.splitlines()[1].encode()]
    found = [
        str(path) for path in list_files(site.home) if any(needle in path.read_bytes() for needle in needles)
    ]
    site.cli("backup", str(backup), "--logs")
    with tarfile.open(backup) as archive:
        for member in archive:
            content = archive.extractfile(member) if member.isfile() else None
            if content and any(needle in content.read() for needle in needles):
                found.append(f"backup: {member.name}")
    return found
