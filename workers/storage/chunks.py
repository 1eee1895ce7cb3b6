"""The part of the site's storage that has one store of chunks: an owner's uploads, or the originals of their datasets.

    uploads/<owner>/parts/<chunk>        uploads/<owner>/bundles/<digest>, the names of a bundle's chunks

A bundle gets its file after all its chunks, and loses it before them.
"""

from collections.abc import Callable, Collection, Iterable, Mapping
from datetime import UTC, datetime, timedelta
from itertools import batched
from pathlib import Path
from typing import Final

from django.conf import settings
from django.db.models import QuerySet, Sum
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity
from deployments.formats.bundle import DATASETS_VOLUME, FILES_VOLUME, compute_chunk_digest
from node.models import Peer, StoredFile
from node.storage.rules import DATASETS, UPLOADS
from node.storage.selectors import find_current_storage, is_storage_in_use, list_stored_files
from node.storage.services import drop_stored_files
from node.volumes.person_keys import derive_keeper_folder, extract_owner_folder
from workers.storage import objects
from workers.storage.objects import ROWS_AT_ONCE, ObjectUpload

PARTS, BUNDLES = "parts/", "bundles/"
KINDS: Final = {FILES_VOLUME: UPLOADS, DATASETS_VOLUME: DATASETS}
CHUNKS_AT_ONCE: Final = 32


def get_group_cache_folder(group: str) -> Path:
    """Return the folder of the home that caches a group."""
    kind, _, owner = group.partition("/")
    root: Path = settings.DMS_HOME.path("work", "volumes", owner)
    return root / (FILES_VOLUME if kind == UPLOADS else DATASETS_VOLUME)


def list_guest_folders() -> set[str]:
    """Return the folders of guests. Those can send their files again, so neither backups nor the storage get them."""
    sites = Peer.objects.values_list("did", flat=True)
    accounts = Identity.objects.filter(kind=Identity.Kind.GUEST).values_list("did", flat=True)
    return set(map(derive_keeper_folder, (*sites, *accounts)))


class StoredChunks:
    """The chunks and bundles of one group. A method that needs the storage itself raises StorageUnavailableError."""

    def __init__(self, group: str) -> None:
        self.group = group

    @classmethod
    def find_for_folder(cls, root: Path) -> StoredChunks | None:
        """Return what stands behind the store in a folder; None if that folder is the only place of its files."""
        group = f"{KINDS.get(root.name)}/{root.parent.name}"
        if root.name not in KINDS or root != get_group_cache_folder(group) or not is_storage_in_use():
            return None
        return None if extract_owner_folder(root.parent.name) in list_guest_folders() else cls(group)

    @property
    def size_bytes(self) -> int:
        """The bytes of all chunks."""
        return self._select_rows(PARTS).aggregate(size=Sum("size_bytes"))["size"] or 0

    def load_chunk_sizes(self, digests: Iterable[str]) -> dict[str, int]:
        """Return the size of those chunks that are there, and keep them for a while."""
        sizes: dict[str, int] = {}
        for batch in batched(digests, ROWS_AT_ONCE, strict=False):
            rows = self._touch_rows([PARTS + digest for digest in batch])
            sizes |= {name.removeprefix(PARTS): size for name, size in rows.values_list("name", "size_bytes")}
        return sizes

    def add(self, digests: Collection[str], read: Callable[[str], bytes]) -> None:
        """Store those of the chunks that are not there."""
        if find_current_storage() is None:
            return
        stored_sizes = self.load_chunk_sizes(digests)
        for batch in batched(
            (digest for digest in digests if digest not in stored_sizes), CHUNKS_AT_ONCE, strict=False
        ):
            objects.upload_objects(
                self.group, [ObjectUpload(PARTS + digest, read(digest)) for digest in batch]
            )

    def read(self, digest: str) -> bytes | None:
        """Return a chunk; None if it is missing. A damaged one is dropped, so that an upload sends it again."""
        data = objects.read_object(self.group, PARTS + digest)
        if data is None or compute_chunk_digest(data) == digest:
            return data
        objects.mark_objects_lost(
            list(list_stored_files(self.group).filter(name=PARTS + digest).values_list("pk", flat=True))
        )
        return None

    def add_bundle(self, digest: str, index: bytes) -> None:
        """Store the index of a bundle whose chunks are there."""
        objects.upload_objects(self.group, [ObjectUpload(BUNDLES + digest, index)])

    def has_bundle_row(self, digest: str) -> bool:
        """Say whether a bundle is there. That is no use of it."""
        return list_stored_files(self.group).filter(name=BUNDLES + digest).exists()

    def touch_bundle(self, digest: str) -> bool:
        """Say whether a bundle is there, and keep it for a while."""
        return self._touch_rows([BUNDLES + digest]).exists()

    def read_index(self, digest: str) -> bytes | None:
        """Return the index of a bundle; None if it is missing."""
        return objects.read_object(self.group, BUNDLES + digest)

    def load_bundle_use_times(self) -> Mapping[str, float]:
        """Return the bundles, each with the time at which somebody asked for it last."""
        rows = self._select_rows(BUNDLES).values_list("name", "used_at")
        return {name.removeprefix(BUNDLES): used_at.timestamp() for name, used_at in rows}

    def drop_bundle(self, digest: str, before: float) -> bool:
        """Drop a bundle unless somebody has asked for it since `before`; say whether it is dropped."""
        return bool(drop_stored_files(self._select_unused(BUNDLES, before).filter(name=BUNDLES + digest)))

    def drop_chunks(self, needed: Callable[[str], bool], before: float) -> None:
        """Drop the chunks that are not needed, and for which nobody has asked since `before`."""
        rows = self._select_unused(PARTS, before)
        obsolete = [
            name for name in rows.values_list("name", flat=True) if not needed(name.removeprefix(PARTS))
        ]
        for batch in batched(obsolete, ROWS_AT_ONCE, strict=False):
            drop_stored_files(rows.filter(name__in=batch))

    def _select_rows(self, kind: str) -> QuerySet[StoredFile]:
        return list_stored_files(self.group).filter(name__startswith=kind)

    def _select_unused(self, kind: str, before: float) -> QuerySet[StoredFile]:
        return self._select_rows(kind).filter(used_at__lt=datetime.fromtimestamp(before, UTC))

    def _touch_rows(self, names: list[str]) -> QuerySet[StoredFile]:
        """Return the rows with these names. Their time of use is written seldom, because most calls only read."""
        rows, now = list_stored_files(self.group).filter(name__in=names), timezone.now()
        if (stale := rows.filter(used_at__lt=now - timedelta(seconds=NUMBERS.files_kept_s / 100))).exists():
            stale.update(used_at=now)
        return rows
