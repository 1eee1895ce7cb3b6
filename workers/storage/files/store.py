"""The chunks of one owner's travelling files on this machine, named by their BLAKE3 hashes.

    DMS_HOME/work/volumes/<hash of the owner's DID>[-<key of a person of that site>]/.files/
        parts/ab/ab12..          a chunk
        bundles/<digest>/index   the names of all chunks of a bundle, sorted, 32 bytes each
        bundles/<digest>/tree    its files, as containers mount them
        begun/<volume>           the bundle whose files a volume has: see `workers.storage.files.seeds`
        web/<checksum>           a downloaded file; only the node itself has any

The folder lies among the owner's volumes, so that it is measured, listed and counted like one. No workload can mount it
by its name, which begins with a dot. Owners share no chunks: whoever guesses a digest learns nothing.

If the site has a storage, the folder is a cache: a chunk is there before it is confirmed, and a miss reads from there.
"""

from __future__ import annotations

import fcntl
import mmap
import os
import posixpath
import shutil
import time
import uuid
from bisect import bisect_left
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.spec.formats.bundle import FILES_VOLUME, Bundle, compute_chunk_digest, iter_chunk_sizes
from deployments.spec.formats.entries import (
    BUNDLE_CHUNK_BYTES,
    FILE,
    BundleEntry,
    decode_file_name,
    is_digest,
)
from node.volume.person_keys import split_keeper_id
from node.workers.stopping import raise_if_stopping
from workers.storage.site.chunks import StoredChunks
from workers.storage.volume.folders import owner_folder

INDEX, TREE = "index", "tree"
RAW = 32
Index = mmap.mmap | bytes


class Absent(Refusal):
    """A chunk is not in the store, or was damaged there."""

    def __init__(self, digest: str) -> None:
        super().__init__(
            "files_missing",
            f"the chunk {digest[:16]} of the files is missing or damaged",
            status=409,
            hint="deploy again from the folder that has the files: that sends what is missing",
        )


class Store:
    """The store of one owner. Several processes may use it at the same time."""

    def __init__(self, root: Path, of_owner: Path | None = None) -> None:
        self.root = root
        # The store beside the volumes. For a person of another site that is the one of the whole site.
        self._of_owner = of_owner or root
        # The last shared chunk: the next small file lies in it, too.
        self._shared = ("", b"")

    @classmethod
    def of(cls, home: Path, owner_did: str) -> Store:
        """Return the store of an owner, which may have no files yet."""
        own, whole = (
            owner_folder(home, did) / FILES_VOLUME for did in (owner_did, split_keeper_id(owner_did)[0])
        )
        return cls(own, whole)

    @property
    def stored(self) -> StoredChunks | None:
        """Its part of the site's storage. A move may begin at any time, so each call asks anew."""
        return StoredChunks.behind(self.root)

    @property
    def web(self) -> Path:
        """The folder of downloaded files."""
        return self.root / "web"

    @property
    def size(self) -> int:
        """The bytes that count for the owner's limit."""
        return _size_in(self.root) + self._size_of_others()

    def _size_of_others(self) -> int:
        """Return the size of the stores of the owning site's other people: the limit counts for all of them."""
        owner = self._of_owner.parent
        stores = {self._of_owner, *owner.parent.glob(f"{owner.name}-*/{self.root.name}")} - {self.root}
        return sum(map(_size_in, stores))

    @classmethod
    def having(cls, home: Path, owner_did: str, digest: str, node_did: str) -> Store:
        """Return the store that has a bundle for an owner: their own, or the one of this node, which all share."""
        own, shared = cls.of(home, owner_did), cls.of(home, node_did)
        return shared if not own.has_bundle(digest) and shared.has_bundle(digest) else own

    def list_missing_chunks(self, digests: Iterable[str]) -> list[str]:
        """Return those chunks that are not here. The others stay for a while, even if nothing refers to them yet."""
        found = []
        for digest in dict.fromkeys(digests):
            try:
                os.utime(self._chunk(digest))
            except FileNotFoundError:
                found.append(digest)
        there = stored.sizes(found) if found and (stored := self.stored) else {}
        return [digest for digest in found if digest not in there]

    def add(self, data: bytes, wanted: Collection[str] | None = None) -> str:
        """Store a chunk and return its digest. With `wanted`, other chunks are dropped, and the result is empty."""
        digest = compute_chunk_digest(data)
        if wanted is not None and digest not in wanted:
            return ""
        self._keep({digest: data})
        return digest

    def add_all(self, chunks: Sequence[bytes]) -> list[str]:
        """Store chunks and return their digests. If the owner has no room for all, none is stored."""
        digests = [compute_chunk_digest(data) for data in chunks]
        named = dict(zip(digests, chunks, strict=True))
        self._keep(named)
        if named and (stored := self.stored):
            stored.add(named, named.__getitem__)
        return digests

    def _keep(self, chunks: Mapping[str, bytes]) -> None:
        if (size := max(map(len, chunks.values()), default=0)) > BUNDLE_CHUNK_BYTES:
            raise Refusal("part_too_large", f"a chunk has at most {BUNDLE_CHUNK_BYTES} bytes, not {size}")
        new = {place: data for digest, data in chunks.items() if not (place := self._chunk(digest)).exists()}
        if new:
            self._count(sum(map(len, new.values())))
        for place, data in new.items():
            with written(place) as file:
                _write(file, data)

    def read(self, digest: str) -> bytes:
        """Return a chunk; raise Absent if it is missing. A damaged one is deleted, so that it is fetched again."""
        raise_if_stopping()  # every long copy of files passes here
        data = self._read_here(digest)
        if data is None and (stored := self.stored) and (data := stored.read(digest)) is not None:
            with written(self._chunk(digest)) as file:
                _write(file, data)
        if data is None:
            raise Absent(digest)
        return data

    def _read_here(self, digest: str) -> bytes | None:
        place = self._chunk(digest)
        try:
            data = place.read_bytes()
        except FileNotFoundError:
            return None
        if compute_chunk_digest(data) != digest:
            place.unlink(missing_ok=True)
            return None
        return data

    def bundle(self, digest: str) -> Bundle:
        """Return the first document of a bundle; raise Absent or Unfit."""
        return Bundle.parse(self.read(digest))

    def read_entries(self, digest: str) -> Iterator[BundleEntry]:
        """Yield the entries of a bundle; raise Absent or Unfit."""
        return self.bundle(digest).read_entries(
            self.read, most=NUMBERS.files_max_count, most_bytes=NUMBERS.files_max_bytes
        )

    def commit_bundle(self, digest: str) -> Bundle:
        """Check that a bundle is here with all its chunks, and keep it. Raise Absent or Unfit."""
        bundle, stored = self.bundle(digest), self.stored
        elsewhere: dict[str, int] = {}
        names = {bytes.fromhex(name) for name in (digest, *bundle.list)}
        for chunk, size in iter_chunk_sizes(self.read_entries(digest)):
            names.add(bytes.fromhex(chunk))
            try:
                status = self._chunk(chunk).stat()
            except FileNotFoundError:
                if stored is None:
                    raise Absent(chunk) from None
                elsewhere[chunk] = size
                continue
            if status.st_size != size:
                self._chunk(chunk).unlink(missing_ok=True)
                raise Absent(chunk)
        index = b"".join(sorted(names))
        if stored:
            sizes = stored.sizes(elsewhere)
            for chunk, size in elsewhere.items():
                if sizes.get(chunk) != size:
                    raise Absent(chunk)
            self._share(stored, digest, index)
        with written(self.place(digest) / INDEX) as file:
            _write(file, index)
        if stored is None:
            self.share(digest)  # a move that has begun meanwhile may have passed this store
        return bundle

    def share(self, digest: str, *, again: bool = False) -> None:
        """Give the site's storage a complete bundle that it lacks. `again`: also look for each chunk of one it has."""
        if (stored := self.stored) and (again or not stored.lists(digest)):
            with _index(self.place(digest) / INDEX) as index:
                if index:
                    self._share(stored, digest, index[:], used=False)

    def _share(self, stored: StoredChunks, digest: str, index: bytes, *, used: bool = True) -> None:
        stored.add(_names(index), self.read)
        if not (stored.has(digest) if used else stored.lists(digest)):
            stored.add_bundle(digest, index)

    def verify(self, digest: str) -> None:
        """Read all chunks of a bundle; raise Absent for the first that is missing or damaged."""
        for chunk, _ in iter_chunk_sizes(self.read_entries(digest)):
            self.read(chunk)

    def content(self, entry: BundleEntry) -> Iterator[bytes]:
        """Yield the content of a file; raise Absent if a chunk is missing."""
        if entry.within is None:
            yield from map(self.read, entry.chunks)
            return
        digest, at = entry.within
        if self._shared[0] != digest:
            self._shared = (digest, self.read(digest))
        yield self._shared[1][at : at + entry.size]

    def file(self, digest: str, path: str, most_bytes: int) -> bytes | None:
        """Return the content of a file in a bundle; None if there is none, or it has more than `most_bytes`."""
        wanted = posixpath.normpath(path)
        for entry in self.read_entries(digest):
            if entry.type == FILE and decode_file_name(entry.path) == wanted:
                return None if entry.size > most_bytes else b"".join(self.content(entry))
        return None

    def has_bundle(self, digest: str) -> bool:
        """Say whether a complete bundle is here, and keep it for a while."""
        is_stored = bool((stored := self.stored) and stored.has(_named(digest)))
        try:
            os.utime(self.place(digest) / INDEX)
        except FileNotFoundError:
            return is_stored and self._index_fetch(digest)
        return True

    def _index_fetch(self, digest: str) -> bool:
        """Bring the index of a bundle from the site's storage; its chunks come when somebody reads them."""
        if not (stored := self.stored) or not (index := stored.index(digest)):
            return False
        with written(self.place(digest) / INDEX) as file:
            _write(file, index)
        return True

    def files_of(self, digest: str) -> list[Path]:
        """Return the files that make up a bundle in this store; none if it is not here with all its chunks."""
        place = self.place(digest) / INDEX
        with _index(place) as index:
            chunks = [self._chunk(name) for name in _names(index)]
        return [*chunks, place] if chunks and all(chunk.exists() for chunk in chunks) else []

    def is_chunk_in_bundle(self, digest: str, chunk: str) -> bool:
        """Say whether a chunk belongs to a complete bundle."""
        with _index(self.place(digest) / INDEX) as index:
            return _lists(index, chunk)

    def place(self, digest: str) -> Path:
        """Return the folder of a bundle."""
        return self.root / "bundles" / _named(digest)

    def trees(self) -> list[Path]:
        """Return the trees of the bundles, the last used first."""
        names = sorted(self.digests(), key=lambda name: -_asked_at(self.place(name) / INDEX))
        return [tree for name in names if (tree := self.place(name) / TREE).exists()]

    def drop_chunks(self, digest: str) -> None:
        """Delete the chunks of a bundle that no other bundle has: a node that got it elsewhere needs only its tree."""
        with ExitStack() as stack:
            others = self._indexes(stack, but=digest)
            own = stack.enter_context(_index(self.place(digest) / INDEX))
            for at in range(0, len(own), RAW):
                chunk = own[at : at + RAW].hex()
                if not any(_lists(other, chunk) for other in others):
                    self._chunk(chunk).unlink(missing_ok=True)

    def import_bundle(self, other: Path, digest: str) -> None:
        """Get a complete bundle from the store in the folder `other`. Both then share the chunks on the disk."""
        store = Store(other)
        store.has_bundle(digest)  # only the site's storage may have its index
        with _index(store.place(digest) / INDEX) as index:
            names = _names(index)
        for chunk in names:
            place = self._chunk(chunk)
            if not place.exists():
                if not store._chunk(chunk).exists():
                    store.read(chunk)  # from the site's storage
                self._count(store._chunk(chunk).stat().st_size)
                place.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
                with suppress(FileExistsError):
                    place.hardlink_to(store._chunk(chunk))
        self.commit_bundle(digest)

    def clean(self, used: Collection[str], older_s: float) -> None:
        """Delete bundles and downloads that are not `used`, and chunks of no bundle, if nobody asked for them lately.

        `older_s`: for how many seconds.
        """
        before, stored = time.time() - older_s, self.stored
        if stored:
            used = {*used, *self._stored_bundles_clean(stored, used, before)}
        for name in self.digests():
            if name not in used and _asked_at(self.place(name) / INDEX) < before:
                (self.place(name) / INDEX).unlink(missing_ok=True)
                shutil.rmtree(self.place(name), ignore_errors=True)
        for path in self.web.glob("*-*"):
            if path.name.partition(".")[0].replace("-", ":") not in used and _asked_at(path) < before:
                path.unlink(missing_ok=True)
        size = 0
        with ExitStack() as stack:
            kept = self._indexes(stack)
            for path in (self.root / "parts").glob("*/*"):
                with suppress(FileNotFoundError):
                    status = path.stat()
                    needed = is_digest(path.name) and any(_lists(index, path.name) for index in kept)
                    if status.st_mtime >= before or needed:
                        size += status.st_size
                    else:
                        path.unlink()
            if stored:
                stored.drop_chunks(lambda chunk: any(_lists(index, chunk) for index in kept), before)
        if self.root.exists():
            self._count(max(size, stored.size_bytes) if stored else size, anew=True)

    def _stored_bundles_clean(self, stored: StoredChunks, used: Collection[str], before: float) -> list[str]:
        """Drop unused bundles from the site's storage. Return the others, whose indexes are here afterwards."""
        staying = []
        for name, asked_at in stored.bundles().items():
            index = self.place(name) / INDEX
            if name in used or _asked_at(index) >= before or not stored.drop_bundle(name, before):
                staying.append(name)
                if not index.exists() and self._index_fetch(name):
                    os.utime(index, (asked_at, asked_at))
        return staying

    def _indexes(self, stack: ExitStack, but: str = "") -> list[Index]:
        names = [name for name in self.digests() if name != but]
        return [stack.enter_context(_index(self.place(name) / INDEX)) for name in names]

    def digests(self) -> list[str]:
        """Return the bundles that are here, whole or not."""
        try:
            return [path.name for path in (self.root / "bundles").iterdir() if is_digest(path.name)]
        except FileNotFoundError:
            return []

    def _chunk(self, digest: str) -> Path:
        return self.root.joinpath("parts", _named(digest)[:2], digest)

    def _count(self, size: int, *, anew: bool = False) -> None:
        """Add to the size of all chunks. Raise Refusal if the owner may not store more."""
        self.root.mkdir(mode=0o700, parents=True, exist_ok=True)
        file = os.open(self.root / "size", os.O_RDWR | os.O_CREAT, 0o600)
        try:
            fcntl.flock(file, fcntl.LOCK_EX)
            before = 0 if anew else int(os.pread(file, 20, 0) or self._stored_bytes())
            held = before + self._size_of_others()
            if not anew and held + size > NUMBERS.files_of_owner_max_bytes:
                most = NUMBERS.files_of_owner_max_bytes
                raise Refusal(
                    "files_full",
                    f"your files on this site have {held} bytes; with this chunk they have more than {most}",
                    status=413,
                    hint=f"delete the volume {FILES_VOLUME}, or wait until unused files are deleted",
                )
            os.pwrite(file, f"{before + size:<20}".encode(), 0)
        finally:
            os.close(file)

    def _stored_bytes(self) -> int:
        """Return what counts for the owner's limit in a home that has none of their files yet."""
        return stored.size_bytes if (stored := self.stored) else 0


def stores(home: Path) -> list[Path]:
    """Return the folders of all stores on this machine."""
    return list((home / "work" / "volumes").glob(f"*/{FILES_VOLUME}"))


@contextmanager
def _index(path: Path) -> Iterator[Index]:
    """Give the sorted names of a bundle's chunks; none if the bundle is not complete."""
    try:
        file = path.open("rb")
    except FileNotFoundError:
        yield b""
        return
    with file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as names:
        yield names


def _names(index: Index) -> list[str]:
    return [index[at : at + RAW].hex() for at in range(0, len(index), RAW)]


def _lists(index: Index, chunk: str) -> bool:
    wanted, count = bytes.fromhex(chunk), len(index) // RAW
    at = bisect_left(range(count), wanted, key=lambda number: index[number * RAW : (number + 1) * RAW])
    return at < count and index[at * RAW : (at + 1) * RAW] == wanted


@contextmanager
def written(place: Path) -> Iterator[int]:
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


def _write(file: int, data: bytes) -> None:
    view = memoryview(data)
    while view:
        view = view[os.write(file, view) :]


def _size_in(root: Path) -> int:
    try:
        return int((root / "size").read_bytes() or 0)
    except FileNotFoundError:
        return 0


def _named(digest: str) -> str:
    if not is_digest(digest):
        raise Refusal("invalid_request", f"{digest[:80]!r} is no digest", hint="64 hex digits in lower case")
    return digest


def _asked_at(path: Path) -> float:
    try:
        return path.stat().st_mtime
    except FileNotFoundError:
        return 0.0
