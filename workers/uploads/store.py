"""The chunks of one owner's travelling files on this machine, named by their BLAKE3 hashes.

    DMS_HOME/work/volumes/<hash of the owner's DID>[-<key of a person of that site>]/.files/
        parts/ab/ab12..          a chunk
        bundles/<digest>/index   the names of all chunks of a bundle, sorted, 32 bytes each
        bundles/<digest>/tree    its files, as containers mount them
        bundles/<digest>/sent-to-<site>  marks a bundle that another site has begun to fetch
        bundles/<digest>/reads-cache  marks an upload that may lack chunks: see `workers.caches.results`
        bundles/<digest>/rebuilt  the shared chunks that were put together from results, instead of being uploaded
        bundles/<digest>/transient  marks a bundle that is deleted as soon as nothing uses it
        snapshots/               the results of running jobs: see `workers.results.snapshots`
        begun/<volume>           the bundle whose files a volume has: see `workers.volumes.seeds`
        web/<checksum>           a downloaded file; only the node itself has any

The folder lies among the owner's volumes, so that it is measured, listed and counted like one. No workload can mount it
by its name, which begins with a dot. Owners share no chunks: whoever guesses a digest learns nothing.

If the site has a storage, the folder is a cache: a chunk is there before it is confirmed, and a miss reads from there.
"""

import heapq
import mmap
import os
import posixpath
import shutil
import time
import uuid
from bisect import bisect_left
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from itertools import accumulate, groupby
from pathlib import Path
from typing import Self

from capabilities.config.numbers import NUMBERS
from capabilities.rules.file_locks import acquire_lock
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.formats.bundle import FILES_VOLUME, Bundle, compute_chunk_digest, iter_chunk_sizes
from deployments.formats.entries import (
    BUNDLE_CHUNK_BYTES,
    FILE,
    BundleEntry,
    InvalidBundleError,
    decode_file_name,
    is_digest,
)
from node.machines.rules.quantities import format_byte_size
from node.volumes.person_keys import split_keeper_id
from node.workers.progress import ByteProgress, Reporter, ignore_progress
from node.workers.stopping import raise_if_stopping
from workers.storage.chunks import StoredChunks
from workers.uploads.small_files import iter_rebuilt_chunks
from workers.volumes.folders import get_owner_folder

INDEX, TREE, TRANSIENT, REBUILT = "index", "tree", "transient", "rebuilt"
DIGEST_BYTES = 32
# Each write checks the owner's limit, for which it lists the stores of the machine.
WRITE_BATCH_BYTES = 4 << 20
# A site probably still has so many of the bundles that it has fetched last.
RECENT_BUNDLES = 8
Index = mmap.mmap | bytes


class MissingChunkError(Refusal):
    """A chunk is not in the store, or was damaged there."""

    def __init__(self, digest: str) -> None:
        super().__init__(
            "files_missing",
            f"the chunk {digest[:16]} of the files is missing or damaged",
            status=409,
            hint="deploy again from the folder that has the files: that sends what is missing",
        )


class BundleStore:
    """The store of one owner. Several processes may use it at the same time."""

    enforces_limits = True

    def __init__(self, root: Path, owner_root: Path | None = None) -> None:
        self.root = root
        # The size up to which this store may grow, and a sentence about that limit. Only uploads set them.
        self.limit_bytes: int | None = None
        self.limit_reason = ""
        # The bytes of results, which have a limit of their own. Only uploads set it.
        self.results_bytes = 0
        # The store beside the volumes. For a person of another site that is the one of the whole site.
        self._owner_root = owner_root or root
        # The last shared chunk: the next small file lies in it, too.
        self._shared = ("", b"")

    @classmethod
    def for_owner(cls, home: Path, owner_did: str) -> Self:
        """Return the store of an owner, which may have no files yet."""
        own, whole = (
            get_owner_folder(home, did) / FILES_VOLUME for did in (owner_did, split_keeper_id(owner_did)[0])
        )
        return cls(own, whole)

    @property
    def site_storage(self) -> StoredChunks | None:
        """Its part of the site's storage. A move may begin at any time, so each call asks anew."""
        return StoredChunks.find_for_folder(self.root)

    @property
    def downloads_folder(self) -> Path:
        """The folder of downloaded files."""
        return self.root / "web"

    @property
    def size(self) -> int:
        """The bytes that count for the owner's limit."""
        return _read_store_size(self.root) + self._sum_sibling_sizes()

    def _sum_sibling_sizes(self) -> int:
        """Return the size of the stores of the owning site's other people: the limit counts for all of them."""
        owner = self._owner_root.parent
        stores = {self._owner_root, *owner.parent.glob(f"{owner.name}-*/{self.root.name}")} - {self.root}
        return sum(map(_read_store_size, stores))

    @classmethod
    def for_bundle(cls, home: Path, owner_did: str, digest: str, node_did: str) -> Self:
        """Return the store that has a bundle for an owner: their own, or the one of this node, which all share."""
        own, shared = cls.for_owner(home, owner_did), cls.for_owner(home, node_did)
        return shared if not own.has_bundle(digest) and shared.has_bundle(digest) else own

    def list_missing_chunks(self, digests: Iterable[str]) -> list[str]:
        """Return those chunks that are not here. The others stay for a while, even if nothing refers to them yet."""
        missing = [digest for digest in dict.fromkeys(digests) if not self.has_chunk(digest)]
        stored_sizes = stored.load_chunk_sizes(missing) if missing and (stored := self.site_storage) else {}
        return [digest for digest in missing if digest not in stored_sizes]

    def add(self, data: bytes) -> str:
        """Store a chunk and return its digest."""
        digest = compute_chunk_digest(data)
        self.write_chunks({digest: data})
        return digest

    def add_missing(self, candidates: Iterable[bytes], missing: set[str]) -> None:
        """Store the candidates whose digests are in `missing`, and remove those. A break loses none that came."""
        batch: dict[str, bytes] = {}
        batch_bytes = 0
        try:
            for data in candidates:
                if (digest := compute_chunk_digest(data)) in missing:
                    missing.remove(digest)
                    batch[digest] = data
                    batch_bytes += len(data)
                if batch_bytes >= WRITE_BATCH_BYTES:
                    full_batch, batch, batch_bytes = batch, {}, 0
                    self.write_chunks(full_batch)
        finally:
            self.write_chunks(batch)

    def add_all(self, chunks: Sequence[bytes]) -> list[str]:
        """Store chunks and return their digests. If the owner has no room for all, none is stored."""
        digests = [compute_chunk_digest(data) for data in chunks]
        named = dict(zip(digests, chunks, strict=True))
        self.write_chunks(named)
        if named and (stored := self.site_storage):
            stored.add(named, named.__getitem__)
        return digests

    def has_chunk(self, digest: str) -> bool:
        """Say whether a chunk is on this disk, and keep it for a while."""
        return _touch(self.locate_chunk(digest))

    def link_chunk(self, other: BundleStore | None, digest: str) -> bool:
        """Share a chunk on the disk with another store, and return whether that has it."""
        return other is not None and other.has_chunk(digest) and self.link_chunks(other, [digest])

    def link_chunks(self, other: BundleStore, digests: Iterable[str]) -> bool:
        """Do the same for the chunks that this store lacks, without keeping them there. Return whether all are here."""
        linked_bytes, has_all = 0, True
        for folder, group in groupby(sorted(digests), lambda digest: digest[:2]):
            (self.root / "parts" / folder).mkdir(mode=0o700, parents=True, exist_ok=True)
            for digest in group:
                place = self.locate_chunk(digest)
                try:
                    os.link(other.locate_chunk(digest), place)
                    linked_bytes += os.stat(place).st_size  # noqa: PTH116
                except FileExistsError, FileNotFoundError:
                    has_all &= os.access(place, os.F_OK)
        self._record_size(linked_bytes)
        return has_all

    def link_bundle(self, other: BundleStore, digest: str) -> None:
        """Share a bundle on the disk with another store, if that has all of it."""
        with _open_index(other.get_bundle_folder(digest) / INDEX) as index:
            if index and self.link_chunks(other, _list_chunk_digests(index)):
                with open_atomic_file(self.get_bundle_folder(digest) / INDEX) as file:
                    _write(file, index[:])

    def rebuild_shared_chunks(self, digest: str) -> None:
        """Put together the missing chunks of an upload whose small files are results. Raise Refusal."""
        shared = {entry.within[0] for entry in self.read_entries(digest) if entry.within}
        missing = set(lacked := self.list_missing_chunks(shared))
        self.add_missing(iter_rebuilt_chunks(self, digest, missing, [self]), missing)
        if rebuilt := sorted(set(lacked) - missing):
            with open_atomic_file(self.get_bundle_folder(digest) / REBUILT) as file:
                _write(file, b"".join(map(bytes.fromhex, rebuilt)))

    def write_chunks(self, chunks: Mapping[str, bytes]) -> None:
        """Store chunks under the digests that the caller has computed."""
        if (size := max(map(len, chunks.values()), default=0)) > BUNDLE_CHUNK_BYTES:
            raise Refusal("part_too_large", f"a chunk has at most {BUNDLE_CHUNK_BYTES} bytes, not {size}")
        new = {
            place: data
            for digest, data in chunks.items()
            if not _touch(place := self._get_chunk_path(digest))
        }
        if new:
            self._record_size(sum(map(len, new.values())))
        for place, data in new.items():
            with open_atomic_file(place) as file:
                _write(file, data)

    def read(self, digest: str) -> bytes:
        """Return a chunk.

        Raise MissingChunkError if it is missing. A damaged one is deleted, so that it is fetched again.
        """
        raise_if_stopping()  # every long copy of files passes here
        data = self._read_local(digest)
        if data is None and (stored := self.site_storage) and (data := stored.read(digest)) is not None:
            with open_atomic_file(self._get_chunk_path(digest)) as file:
                _write(file, data)
        if data is None:
            raise MissingChunkError(digest)
        return data

    def _read_local(self, digest: str) -> bytes | None:
        place = self._get_chunk_path(digest)
        try:
            data = place.read_bytes()
        except FileNotFoundError:
            return None
        if compute_chunk_digest(data) != digest:
            place.unlink(missing_ok=True)
            return None
        return data

    def read_bundle(self, digest: str) -> Bundle:
        """Return the first document of a bundle; raise MissingChunkError or Unfit."""
        return Bundle.parse(self.read(digest))

    def read_entries(self, digest: str) -> Iterator[BundleEntry]:
        """Yield the entries of a bundle; raise MissingChunkError or Unfit."""
        return self.read_bundle(digest).read_entries(
            self.read, most=NUMBERS.files_max_count, most_bytes=NUMBERS.files_max_bytes, store=self.root
        )

    def commit_bundle(self, digest: str, *, uploads: bool = True) -> Bundle:
        """Check that a bundle is here with all its chunks, and keep it. Raise MissingChunkError or Unfit.

        Without `uploads`, the site's storage does not get it yet.
        """
        bundle, stored = self.read_bundle(digest), self.site_storage
        self.list_missing_chunks((digest, *bundle.list))  # this keeps them for a while
        elsewhere: dict[str, int] = {}
        names = {bytes.fromhex(name) for name in (digest, *bundle.list)}
        stale_before = time.time() - NUMBERS.files_clean_s / 2
        for chunk, size in iter_chunk_sizes(self.read_entries(digest)):
            names.add(bytes.fromhex(chunk))
            try:
                status = os.stat(place := self.locate_chunk(chunk))  # noqa: PTH116
                if status.st_mtime < stale_before:
                    os.utime(place)  # nobody may have asked for it, and a cleanup must not take it now
            except FileNotFoundError:
                if stored is None:
                    raise MissingChunkError(chunk) from None
                elsewhere[chunk] = size
                continue
            if status.st_size != size:
                # Only a damaged chunk is deleted: a false size in one list must not cost another bundle its files.
                if self._read_local(chunk) is None:
                    raise MissingChunkError(chunk)
                raise InvalidBundleError(f"the chunk {chunk[:16]} has another size than its file says")
        if stored:
            sizes = stored.load_chunk_sizes(elsewhere)
            for chunk, size in elsewhere.items():
                if sizes.get(chunk) != size:
                    raise MissingChunkError(chunk)
        self._write_index(digest, names, stored, uploads=uploads)
        return bundle

    def commit_selection(self, name: str, digest: str, entries: Iterable[BundleEntry]) -> None:
        """Keep the list of a bundle and the content of some entries under another name, which may outlast it."""
        chunks = {digest, *self.read_bundle(digest).list, *(chunk for chunk, _ in iter_chunk_sizes(entries))}
        self._write_index(name, set(map(bytes.fromhex, chunks)), self.site_storage, uploads=True)

    def _write_index(
        self, digest: str, names: set[bytes], stored: StoredChunks | None, *, uploads: bool
    ) -> None:
        """Make a bundle complete, whose chunks `names` can all be read."""
        index = b"".join(sorted(names))
        if stored and uploads:
            self._upload_bundle(stored, digest, index)
        with open_atomic_file(self.get_bundle_folder(digest) / INDEX) as file:
            _write(file, index)
        if stored is None and uploads:
            self.upload_to_site_storage(digest)  # a move that has begun meanwhile may have passed this store

    def upload_to_site_storage(self, digest: str, *, again: bool = False) -> None:
        """Give the site's storage a complete bundle that it lacks. `again`: also look for each chunk of one it has."""
        if (stored := self.site_storage) and (again or not stored.has_bundle_row(digest)):
            with _open_index(self.get_bundle_folder(digest) / INDEX) as index:
                if index:
                    self._upload_bundle(stored, digest, index[:], used=False)

    def _upload_bundle(self, stored: StoredChunks, digest: str, index: bytes, *, used: bool = True) -> None:
        stored.add(_list_chunk_digests(index), self.read)
        if not (stored.touch_bundle(digest) if used else stored.has_bundle_row(digest)):
            stored.add_bundle(digest, index)

    def verify(self, digest: str, report: Reporter = ignore_progress) -> None:
        """Read all chunks of a bundle; raise MissingChunkError for the first that is missing or damaged."""
        progress = ByteProgress("checking files", report)
        for chunk, _ in iter_chunk_sizes(self.read_entries(digest)):
            progress.add(len(self.read(chunk)))

    def content(self, entry: BundleEntry) -> Iterator[bytes]:
        """Yield the content of a file; raise MissingChunkError if a chunk is missing."""
        if entry.within is None:
            yield from map(self.read, entry.chunks)
            return
        digest, at = entry.within
        if self._shared[0] != digest:
            self._shared = (digest, self.read(digest))
        yield self._shared[1][at : at + entry.size]

    def file(self, digest: str, path: str, max_bytes: int) -> bytes | None:
        """Return the content of a file in a bundle; None if there is none, or it has more than `max_bytes`."""
        wanted = posixpath.normpath(path)
        for entry in self.read_entries(digest):
            if entry.type == FILE and decode_file_name(entry.path) == wanted:
                return None if entry.size > max_bytes else b"".join(self.content(entry))
        return None

    def has_bundle(self, digest: str) -> bool:
        """Say whether a complete bundle is here, and keep it for a while."""
        is_stored = bool((stored := self.site_storage) and stored.touch_bundle(_validate_digest(digest)))
        try:
            os.utime(self.get_bundle_folder(digest) / INDEX)
        except FileNotFoundError:
            return is_stored and self._fetch_index(digest)
        return True

    def is_complete(self, digest: str) -> bool:
        """Say whether a bundle is on this disk or in the site's storage, without opening that."""
        return (self.get_bundle_folder(digest) / INDEX).exists() or bool(
            (stored := self.site_storage) and stored.has_bundle_row(digest)
        )

    def _fetch_index(self, digest: str) -> bool:
        """Bring the index of a bundle from the site's storage; its chunks come when somebody reads them."""
        if not (stored := self.site_storage) or not (index := stored.read_index(digest)):
            return False
        with open_atomic_file(self.get_bundle_folder(digest) / INDEX) as file:
            _write(file, index)
        return True

    def list_bundle_files(self, digest: str) -> list[Path]:
        """Return the files that make up a bundle in this store; none if it is not here with all its chunks."""
        place = self.get_bundle_folder(digest) / INDEX
        with _open_index(place) as index:
            chunks = [self._get_chunk_path(name) for name in _list_chunk_digests(index)]
        return [*chunks, place] if chunks and all(chunk.exists() for chunk in chunks) else []

    def is_chunk_in_bundle(self, digest: str, chunk: str) -> bool:
        """Say whether a chunk belongs to a complete bundle."""
        with _open_index(self.get_bundle_folder(digest) / INDEX) as index:
            return _has_chunk(index, chunk)

    def predict_missing_chunks(self, digest: str, site: str) -> list[str]:
        """Note that a site begins to fetch a bundle, and return the chunks that its last bundles did not have.

        Those of the list come first. The others are left out unless all fit into one message with the document. So are
        recent results, which that site has probably made.
        """
        marker = f"sent-to-{compute_chunk_digest(site.encode())[:32]}"
        others = set(self.list_bundle_digests()) - {digest}
        new = self._read_chunk_digests(digest) - self._read_chunk_digests(digest, REBUILT)
        for name in (marker, TRANSIENT):
            times = {other: _read_last_use(self.get_bundle_folder(other) / name) for other in others}
            for other in heapq.nlargest(RECENT_BUNDLES, filter(times.get, others), key=times.__getitem__):
                new -= self._read_chunk_digests(other)
        listing = [chunk for chunk in self.read_bundle(digest).list if chunk in new]
        with suppress(OSError):  # the disk may be full, or only the site's storage has a chunk
            (self.get_bundle_folder(digest) / marker).touch()
            sizes = accumulate(self._get_chunk_path(chunk).stat().st_size for chunk in new)
            if all(size <= BUNDLE_CHUNK_BYTES for size in sizes):
                return [*listing, *new.difference(listing, [digest])]
        return listing

    def _read_chunk_digests(self, digest: str, name: str = INDEX) -> set[str]:
        with _open_index(self.get_bundle_folder(digest) / name) as index:
            return set(_list_chunk_digests(index))

    def get_bundle_folder(self, digest: str) -> Path:
        """Return the folder of a bundle."""
        return self.root / "bundles" / _validate_digest(digest)

    def list_trees(self) -> list[Path]:
        """Return the trees of the bundles, the last used first."""
        names = sorted(self.list_bundle_digests(), key=self.read_use_time, reverse=True)
        return [tree for name in names if (tree := self.get_bundle_folder(name) / TREE).exists()]

    def read_use_time(self, digest: str) -> float:
        """Return when a bundle was last used; 0 if it is not complete."""
        return _read_last_use(self.get_bundle_folder(digest) / INDEX)

    def drop_chunks(self, digest: str) -> None:
        """Delete the chunks of a bundle that no other bundle has: a node that got it elsewhere needs only its tree."""
        for chunk in self._read_chunk_digests(digest) - self._list_chunks_of_bundles(exclude=[digest]):
            self._get_chunk_path(chunk).unlink(missing_ok=True)

    def give_up_chunks(self, digests: Collection[str], *, despite: Collection[str]) -> None:
        """Delete the chunks of bundles, unless others have them than those in `despite`. They no longer count."""
        chunks = set[str]().union(*map(self._read_chunk_digests, digests))
        self._unlink_chunks(chunks - self._list_chunks_of_bundles(exclude={*digests, *despite}))

    def _unlink_chunks(self, digests: Iterable[str]) -> None:
        freed_bytes = 0
        for path in map(self.locate_chunk, digests):
            with suppress(FileNotFoundError):
                size = os.stat(path).st_size  # noqa: PTH116
                os.unlink(path)  # noqa: PTH108
                freed_bytes += size
        self._record_size(-freed_bytes)

    def mark_transient(self, digest: str) -> None:
        """Let `discard_transient_bundles` delete a complete bundle, instead of keeping it for a later upload."""
        (self.get_bundle_folder(digest) / TRANSIENT).touch()

    def discard_transient_bundles(self, used: Collection[str], before: float) -> None:
        """Delete the bundles that were marked as transient before this time, and are not `used`."""
        unused = (digest for digest in self.list_bundle_digests() if digest not in used)
        if digests := [digest for digest in unused if 0 < self.read_transient_time(digest) < before]:
            self.discard_bundles(digests, before)

    def read_transient_time(self, digest: str) -> float:
        """Return when a bundle was marked as transient; 0 if it was not."""
        return _read_last_use(self.get_bundle_folder(digest) / TRANSIENT)

    def discard_bundles(self, digests: Iterable[str], before: float) -> None:
        """Delete bundles, complete or not, with the chunks that no other bundle has.

        A chunk that was used since `before` stays, because it may belong to a bundle that is not complete yet.
        """
        chunks, stored = set[str](), self.site_storage
        for digest in digests:
            chunks |= self._list_known_chunks(digest)
            if stored:
                stored.drop_bundle(digest, time.time())
            shutil.rmtree(self.get_bundle_folder(digest), ignore_errors=True)
        if stored:
            for other in stored.load_bundle_use_times().keys() - self.list_bundle_digests():
                self._fetch_index(other)
        unused = {
            chunk
            for chunk in chunks - self._list_chunks_of_bundles()
            if _read_last_use(self._get_chunk_path(chunk)) <= before
        }
        self._unlink_chunks(unused)
        if stored:
            stored.drop_chunks(lambda chunk: chunk not in unused, before)

    def _list_known_chunks(self, digest: str) -> set[str]:
        """Return the chunks of a bundle, as far as its list has arrived and is valid."""
        chunks = {digest}
        with suppress(MissingChunkError, InvalidBundleError):
            chunks.update(self.read_bundle(digest).list)
            chunks.update(chunk for chunk, _ in iter_chunk_sizes(self.read_entries(digest)))
        return chunks

    def import_bundle(self, other: Path, digest: str) -> None:
        """Get a complete bundle from the store in the folder `other`. Both then share the chunks on the disk."""
        store = BundleStore(other)
        store.has_bundle(digest)  # only the site's storage may have its index
        with _open_index(store.get_bundle_folder(digest) / INDEX) as index:
            names = _list_chunk_digests(index)
        for chunk in names:
            place = self._get_chunk_path(chunk)
            if not place.exists():
                if not store._get_chunk_path(chunk).exists():
                    store.read(chunk)  # from the site's storage
                self._record_size(store._get_chunk_path(chunk).stat().st_size)
                place.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
                with suppress(FileExistsError):
                    place.hardlink_to(store._get_chunk_path(chunk))
        self.commit_bundle(digest)

    def clean(self, used: Collection[str], older_s: float) -> None:
        """Delete bundles and downloads that are not `used`, and chunks of no bundle, if nobody asked for them lately.

        `older_s`: for how many seconds.
        """
        before, stored = time.time() - older_s, self.site_storage
        if stored:
            used = {*used, *self._clean_site_bundles(stored, used, before)}
        for name in self.list_bundle_digests():
            if name not in used and self.read_use_time(name) < before:
                (self.get_bundle_folder(name) / INDEX).unlink(missing_ok=True)
                shutil.rmtree(self.get_bundle_folder(name), ignore_errors=True)
        for path in self.downloads_folder.glob("*-*"):
            if path.name.partition(".")[0].replace("-", ":") not in used and _read_last_use(path) < before:
                path.unlink(missing_ok=True)
        size, kept = 0, self._list_chunks_of_bundles()
        for path in (self.root / "parts").glob("*/*"):
            with suppress(FileNotFoundError):
                status = path.stat()
                if status.st_mtime >= before or path.name in kept:
                    size += status.st_size
                else:
                    path.unlink()
        if stored:
            stored.drop_chunks(kept.__contains__, before)
        if self.root.exists():
            self._record_size(max(size, stored.size_bytes) if stored else size, anew=True)

    def _clean_site_bundles(self, stored: StoredChunks, used: Collection[str], before: float) -> list[str]:
        """Drop unused bundles from the site's storage. Return the others, whose indexes are here afterwards."""
        staying = []
        for name, used_at in stored.load_bundle_use_times().items():
            index = self.get_bundle_folder(name) / INDEX
            if name in used or _read_last_use(index) >= before or not stored.drop_bundle(name, before):
                staying.append(name)
                if not index.exists() and self._fetch_index(name):
                    os.utime(index, (used_at, used_at))
        return staying

    def _list_chunks_of_bundles(self, exclude: Collection[str] = ()) -> set[str]:
        """Return the chunks of all complete bundles. These may be more than a process can have open files."""
        chunks: set[str] = set()
        for name in set(self.list_bundle_digests()).difference(exclude):
            chunks |= self._read_chunk_digests(name)
        return chunks

    def list_bundle_digests(self) -> list[str]:
        """Return the bundles that are here, whole or not."""
        try:
            return [path.name for path in (self.root / "bundles").iterdir() if is_digest(path.name)]
        except FileNotFoundError:
            return []

    def _get_chunk_path(self, digest: str) -> Path:
        return Path(self.locate_chunk(digest))

    def locate_chunk(self, digest: str) -> str:
        """Return the path of a chunk as text: making a Path takes longer than looking at the file."""
        return f"{self.root}/parts/{_validate_digest(digest)[:2]}/{digest}"

    def _record_size(self, size: int, *, anew: bool = False) -> None:
        """Add to the size of all chunks. Raise Refusal if the owner may not store more."""
        self.root.mkdir(mode=0o700, parents=True, exist_ok=True)
        file = os.open(self.root / "size", os.O_RDWR | os.O_CREAT, 0o600)
        try:
            acquire_lock(file)
            before = 0 if anew else int(os.pread(file, 20, 0) or self._stored_bytes())
            is_limited = self.enforces_limits and not anew and size > 0
            held = max(0, before + self._sum_sibling_sizes() - self.results_bytes) if is_limited else 0
            if is_limited and held + size > NUMBERS.files_of_owner_max_bytes:
                max_bytes = NUMBERS.files_of_owner_max_bytes
                raise Refusal(
                    "files_full",
                    f"your files on this site have {format_byte_size(held)}; "
                    f"with this chunk they have more than {format_byte_size(max_bytes)}",
                    status=413,
                    hint=f"delete the volume {FILES_VOLUME}, or wait until unused files are deleted",
                )
            if is_limited and self.limit_bytes is not None and before + size > self.limit_bytes:
                raise Refusal(
                    "quota_exceeded",
                    f"this upload does not fit: {self.limit_reason}",
                    status=409,
                    hint=f"send fewer files, or ask for more space; `{DMS} volumes delete {FILES_VOLUME}` "
                    "removes earlier uploads, and the part of this one that has arrived",
                )
            os.pwrite(file, f"{max(0, before + size):<20}".encode(), 0)
        finally:
            os.close(file)

    def _stored_bytes(self) -> int:
        """Return what counts for the owner's limit in a home that has none of their files yet."""
        return stored.size_bytes if (stored := self.site_storage) else 0


def list_store_folders(home: Path) -> list[Path]:
    """Return the folders of all stores on this machine."""
    return list((home / "work" / "volumes").glob(f"*/{FILES_VOLUME}"))


@contextmanager
def _open_index(path: Path) -> Iterator[Index]:
    """Give the sorted names of a bundle's chunks; none if the bundle is not complete."""
    try:
        file = path.open("rb")
    except FileNotFoundError:
        yield b""
        return
    with file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as names:
        yield names


def _list_chunk_digests(index: Index) -> list[str]:
    return [index[at : at + DIGEST_BYTES].hex() for at in range(0, len(index), DIGEST_BYTES)]


def _has_chunk(index: Index, chunk: str) -> bool:
    wanted, count = bytes.fromhex(chunk), len(index) // DIGEST_BYTES
    at = bisect_left(
        range(count), wanted, key=lambda number: index[number * DIGEST_BYTES : (number + 1) * DIGEST_BYTES]
    )
    return at < count and index[at * DIGEST_BYTES : (at + 1) * DIGEST_BYTES] == wanted


@contextmanager
def open_atomic_file(place: Path) -> Iterator[int]:
    """Give a new file that takes its place when it is complete. A missing folder is made."""
    new, flags = place.with_name(f".new-{uuid.uuid4().hex}"), os.O_RDWR | os.O_CREAT | os.O_EXCL
    try:
        file = os.open(new, flags, 0o600)
    except FileNotFoundError:
        place.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        file = os.open(new, flags, 0o600)
    try:
        yield file
        new.replace(place)
    except BaseException:
        new.unlink()
        raise
    finally:
        os.close(file)


def _touch(path: Path | str) -> bool:
    """Record the use of a file, and return whether it exists."""
    try:
        os.utime(path)
    except FileNotFoundError:
        return False
    return True


def _write(file: int, data: bytes) -> None:
    view = memoryview(data)
    while view:
        view = view[os.write(file, view) :]


def _read_store_size(root: Path) -> int:
    try:
        return int((root / "size").read_bytes() or 0)
    except FileNotFoundError:
        return 0


def _validate_digest(digest: str) -> str:
    if not is_digest(digest):
        raise Refusal("invalid_request", f"{digest[:80]!r} is no digest", hint="64 hex digits in lower case")
    return digest


def _read_last_use(path: Path) -> float:
    try:
        return path.stat().st_mtime
    except FileNotFoundError:
        return 0.0
