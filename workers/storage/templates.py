"""The site's templates in its storage: one archive for each file or folder at the top of the home's `templates`.

The file `.stored.json` there has the hash that each had when home and storage last agreed. So it is known which side
has changed. An empty archive says that somebody has removed the entry, which a home that was away has to learn.
"""

import hashlib
import json
import os
import shutil
import tarfile
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import IO, Final
from urllib.parse import quote, unquote

from django.conf import settings

from capabilities.rules.file_locks import hold_file_lock
from deployments.app_templates.library import SITE_TEMPLATES_FOLDER
from node.storage.rules import TEMPLATES
from node.storage.selectors import find_current_storage, is_storage_in_use, list_stored_files
from workers.storage import objects
from workers.storage.access import require_storage_marker, run_storage_operations
from workers.storage.objects import ObjectUpload

SYNC_RECORD: Final = ".stored.json"


class StoredTemplates:
    """Implements `deployments.worker_interfaces.TemplateStore`."""

    def fetch(self) -> None:
        """Give the home what has changed in the storage. Raise StorageUnavailableError."""
        if not is_storage_in_use() or _load_stored_digests().items() <= _read_synced_digests().items():
            return
        with _lock_templates():
            synced = _read_synced_digests()
            for name, digest in _load_stored_digests().items():
                if synced.get(name) != digest and (
                    digest == _compute_digest(_get_folder() / name) or _download_entry(name)
                ):
                    _record_synced_digest(name, digest)

    @contextmanager
    def changing(self) -> Iterator[None]:
        """Store what the block changes in the home. Raise StorageUnavailableError, if possible before the block."""
        if storage := find_current_storage():
            run_storage_operations(storage, [require_storage_marker])
        self.fetch()
        yield
        self.store()

    def store(self) -> None:
        """Give the storage what has changed in the home. Raise StorageUnavailableError."""
        if find_current_storage() is None:
            return
        self.fetch()
        with _lock_templates():
            stored = _load_stored_digests()
            local_names = {path.name for path in _get_folder().glob("[!.]*")}
            # An entry that this home has never had is not one that somebody has removed from it.
            for name in sorted(local_names | (stored.keys() & _read_synced_digests().keys())):
                if (digest := _compute_digest(_get_folder() / name)) != stored.get(name, ""):
                    with objects.open_scratch_file() as file:
                        _pack(_get_folder() / name, file)
                        objects.upload_objects(
                            TEMPLATES, [ObjectUpload(quote(os.fsencode(name)), file, time.time_ns(), digest)]
                        )
                    _record_synced_digest(name, digest)


def _get_folder() -> Path:
    folder: Path = settings.DMS_HOME.path(SITE_TEMPLATES_FOLDER)
    return folder


def _load_stored_digests() -> dict[str, str]:
    rows = list_stored_files(TEMPLATES).values_list("name", "digest")
    return {unquote(name, errors="surrogateescape"): digest for name, digest in rows}


def _read_synced_digests() -> dict[str, str]:
    try:
        return dict(json.loads((_get_folder() / SYNC_RECORD).read_bytes()))
    except FileNotFoundError, ValueError:
        return {}


def _record_synced_digest(name: str, digest: str) -> None:
    _get_folder().mkdir(mode=0o700, exist_ok=True)
    new = _get_folder() / f"{SYNC_RECORD}.new"
    new.write_text(json.dumps(_read_synced_digests() | {name: digest}))
    new.replace(_get_folder() / SYNC_RECORD)


@contextmanager
def _lock_templates() -> Iterator[None]:
    settings.DMS_HOME.path("run").mkdir(mode=0o700, exist_ok=True)
    with hold_file_lock(settings.DMS_HOME.path("run", "templates.lock")):
        yield


def _list_files(entry: Path) -> dict[str, Path]:
    """Return the files of an entry by their paths below `templates`, without hidden folders such as that of Git."""
    paths = {path.relative_to(entry.parent): path for path in sorted([entry, *entry.rglob("*")])}
    return {
        name.as_posix(): path
        for name, path in paths.items()
        if path.is_file() and not any(step.startswith(".") for step in name.parts[:-1])
    }


def _compute_digest(entry: Path) -> str:
    """Return the hash of an entry's files; empty if it has none."""
    files, digest = _list_files(entry), hashlib.sha256()
    for name, path in files.items():
        digest.update(os.fsencode(name) + b"\0" + hashlib.sha256(path.read_bytes()).digest())
    return digest.hexdigest() if files else ""


def _pack(entry: Path, target: IO[bytes]) -> None:
    with tarfile.open(fileobj=target, mode="w", dereference=True) as tar:
        for name, path in _list_files(entry).items():
            tar.add(path, name)


def _download_entry(name: str) -> bool:
    """Put the stored entry in the place of the home's; False if the storage has lost it."""
    _get_folder().mkdir(mode=0o700, exist_ok=True)
    with (
        objects.open_scratch_file() as file,
        tempfile.TemporaryDirectory(dir=_get_folder(), prefix=".new-") as staging,
    ):
        if not objects.download_object(TEMPLATES, quote(os.fsencode(name)), file):
            return False
        new, place = Path(staging, "new"), _get_folder() / name
        with tarfile.open(fileobj=file, mode="r:") as tar:
            for info in tar:
                steps = info.name.split("/")
                if (
                    steps[0] == name
                    and ".." not in steps
                    and info.isreg()
                    and (source := tar.extractfile(info))
                ):
                    (path := new.joinpath(*steps)).parent.mkdir(parents=True, exist_ok=True)
                    with path.open("wb") as target:
                        shutil.copyfileobj(source, target)
        if os.path.lexists(place):
            place.rename(Path(staging, "before"))
        if (new / name).exists():
            (new / name).rename(place)
    return True
