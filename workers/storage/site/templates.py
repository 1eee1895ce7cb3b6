"""The site's templates in its storage: one archive for each file or folder at the top of the home's `templates`.

The file `.stored.json` there has the hash that each had when home and storage last agreed. So it is known which side
has changed. An empty archive says that somebody has removed the entry, which a home that was away has to learn.
"""

from __future__ import annotations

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

from deployments.spec.template.library import SITE_TEMPLATES_FOLDER
from node.storage.rules import TEMPLATES
from node.storage.selectors import find_current_storage, is_storage_in_use, list_stored_files
from node.workers.locks import hold_file_lock
from workers.storage.site import objects
from workers.storage.site.access import call, demand_mark
from workers.storage.site.objects import Item

AGREED: Final = ".stored.json"


class StoredTemplates:
    """Implements `deployments.access.worker_interfaces.TemplateStore`."""

    def fetch(self) -> None:
        """Give the home what has changed in the storage. Raise Unavailable."""
        if not is_storage_in_use() or _stored().items() <= _agreed().items():
            return
        with _locked():
            agreed = _agreed()
            for name, digest in _stored().items():
                if agreed.get(name) != digest and (digest == _digest(_folder() / name) or _bring(name)):
                    _agree(name, digest)

    @contextmanager
    def changing(self) -> Iterator[None]:
        """Store what the block changes in the home. Raise Unavailable, if possible before the block."""
        if storage := find_current_storage():
            call(storage, [demand_mark])
        self.fetch()
        yield
        self.store()

    def store(self) -> None:
        """Give the storage what has changed in the home. Raise Unavailable."""
        if find_current_storage() is None:
            return
        self.fetch()
        with _locked():
            stored = _stored()
            here = {path.name for path in _folder().glob("[!.]*")}
            # An entry that this home has never had is not one that somebody has removed from it.
            for name in sorted(here | (stored.keys() & _agreed().keys())):
                if (digest := _digest(_folder() / name)) != stored.get(name, ""):
                    with objects.scratch() as file:
                        _pack(_folder() / name, file)
                        objects.put(TEMPLATES, [Item(quote(os.fsencode(name)), file, time.time_ns(), digest)])
                    _agree(name, digest)


def _folder() -> Path:
    folder: Path = settings.DMS_HOME.path(SITE_TEMPLATES_FOLDER)
    return folder


def _stored() -> dict[str, str]:
    rows = list_stored_files(TEMPLATES).values_list("name", "digest")
    return {unquote(name, errors="surrogateescape"): digest for name, digest in rows}


def _agreed() -> dict[str, str]:
    try:
        return dict(json.loads((_folder() / AGREED).read_bytes()))
    except (FileNotFoundError, ValueError):
        return {}


def _agree(name: str, digest: str) -> None:
    _folder().mkdir(mode=0o700, exist_ok=True)
    new = _folder() / f"{AGREED}.new"
    new.write_text(json.dumps(_agreed() | {name: digest}))
    new.replace(_folder() / AGREED)


@contextmanager
def _locked() -> Iterator[None]:
    settings.DMS_HOME.path("run").mkdir(mode=0o700, exist_ok=True)
    with hold_file_lock(settings.DMS_HOME.path("run", "templates.lock")):
        yield


def _files(entry: Path) -> dict[str, Path]:
    """Return the files of an entry by their paths below `templates`, without hidden folders such as that of Git."""
    paths = {path.relative_to(entry.parent): path for path in sorted([entry, *entry.rglob("*")])}
    return {
        name.as_posix(): path
        for name, path in paths.items()
        if path.is_file() and not any(step.startswith(".") for step in name.parts[:-1])
    }


def _digest(entry: Path) -> str:
    """Return the hash of an entry's files; empty if it has none."""
    files, digest = _files(entry), hashlib.sha256()
    for name, path in files.items():
        digest.update(os.fsencode(name) + b"\0" + hashlib.sha256(path.read_bytes()).digest())
    return digest.hexdigest() if files else ""


def _pack(entry: Path, target: IO[bytes]) -> None:
    with tarfile.open(fileobj=target, mode="w", dereference=True) as tar:
        for name, path in _files(entry).items():
            tar.add(path, name)


def _bring(name: str) -> bool:
    """Put the stored entry in the place of the home's; False if the storage has lost it."""
    _folder().mkdir(mode=0o700, exist_ok=True)
    with objects.scratch() as file, tempfile.TemporaryDirectory(dir=_folder(), prefix=".new-") as made:
        if not objects.fetch(TEMPLATES, quote(os.fsencode(name)), file):
            return False
        new, place = Path(made, "new"), _folder() / name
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
            place.rename(Path(made, "before"))
        if (new / name).exists():
            (new / name).rename(place)
    return True
