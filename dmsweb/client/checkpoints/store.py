"""The copy of one job's results on this computer: the chunks of a bundle, and the file that names the bundle.

The copy is never unpacked here, so no name from the site becomes a path. A chunk is on the disk before it gets its
name, and the file names a bundle only once all its chunks are. So after any crash, the last whole copy is still there.
"""

import json
import shutil
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from itertools import batched
from pathlib import Path
from typing import Final

from capabilities.config.numbers import NUMBERS
from capabilities.rules.atomic_files import PRIVATE, write_atomically
from capabilities.rules.full_disk import measure_free_bytes
from capabilities.rules.refusal import Refusal
from deployments.formats.bundle import Bundle, ChunkLoader, compute_chunk_digest, iter_chunk_sizes
from deployments.formats.entries import BUNDLE_CHUNK_BYTES, InvalidBundleError, require_within_bundle_limits
from deployments.results.rules.manifest import CHUNKS_PER_DOWNLOAD_MAX
from dmsweb.client.retry import retry_while_unreachable
from node.machines.rules.quantities import format_byte_size

COPY_FILE: Final = "copy.json"
NO_SPACE: Final = "no_space_for_copy"
# Yields the requested chunks with their digests, each after it has been checked.
type ChunkFetcher = Callable[[Sequence[str]], Iterator[tuple[str, bytes]]]


@dataclass(frozen=True, slots=True)
class Checkpoint:
    """The digest of a bundle of results, and when the job had them, by this computer's clock."""

    digest: str
    taken_at: float


class CheckpointStore:
    """One folder with at most one whole copy. Methods raise Refusal and OSError. One process at a time updates it."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self._written_count = 0

    def find_checkpoint(self) -> Checkpoint | None:
        """Return the copy, without reading its chunks."""
        with suppress(OSError, ValueError, TypeError):
            return Checkpoint(*json.loads((self.folder / COPY_FILE).read_bytes()))
        return None

    def find_intact_checkpoint(self) -> Checkpoint | None:
        """Return the copy, unless one of its chunks is missing or damaged."""
        with suppress(OSError, Refusal):
            if checkpoint := self.find_checkpoint():
                for _ in self.iter_chunks(checkpoint):
                    continue
                return checkpoint
        return None

    def iter_chunks(self, checkpoint: Checkpoint) -> Iterator[tuple[str, bytes]]:
        """Yield all chunks of the copy with their digests."""
        for digest in _measure_chunks(checkpoint.digest, self._read_chunk):
            yield digest, self._read_chunk(digest)

    def update(self, checkpoint: Checkpoint, fetch: ChunkFetcher) -> None:
        """Fetch the chunks that are missing, and then replace the copy. Those of a broken download are used again."""
        self.folder.mkdir(mode=0o700, exist_ok=True)  # without its parents: the job may have been forgotten
        kept = self._list_chunks_of_copy()
        try:
            sizes = _measure_chunks(checkpoint.digest, partial(self._load_chunk, fetch))
            self._delete_chunks_except({*kept, *sizes})
            self._fetch_content(fetch, sizes)
            document = json.dumps([checkpoint.digest, checkpoint.taken_at])
            write_atomically(self.folder / COPY_FILE, document, mode=PRIVATE, is_durable=True)
        except (OSError, Refusal) as error:
            if is_lasting_failure(error):
                self._delete_chunks_except(kept)
            raise
        self._delete_chunks_except(sizes)

    def delete(self) -> None:
        """Delete the copy, as far as that is possible."""
        with suppress(OSError):
            (self.folder / COPY_FILE).unlink()
        shutil.rmtree(self.folder, ignore_errors=True)

    def _list_chunks_of_copy(self) -> Collection[str]:
        with suppress(FileNotFoundError, Refusal):
            if checkpoint := self.find_checkpoint():
                return _measure_chunks(checkpoint.digest, self._read_chunk)
        return ()

    def _read_chunk(self, digest: str) -> bytes:
        data = (self.folder / digest).read_bytes()
        if compute_chunk_digest(data) != digest:
            (self.folder / digest).unlink()  # so that the next copy fetches it again
            raise InvalidBundleError(f"the chunk {digest[:16]} of the copy is damaged")
        return data

    def _load_chunk(self, fetch: ChunkFetcher, digest: str) -> bytes:
        if not (self.folder / digest).exists():
            self._require_space(BUNDLE_CHUNK_BYTES)
            retry_while_unreachable(partial(self._fetch_chunks, fetch, [digest]))
        return self._read_chunk(digest)

    def _fetch_content(self, fetch: ChunkFetcher, sizes: dict[str, int]) -> None:
        missing = [digest for digest in sizes if not (self.folder / digest).exists()]
        if missing:  # the results themselves will arrive while the copy is still here
            self._require_space(sum(sizes[digest] for digest in missing) + sum(sizes.values()))
        for batch in batched(missing, CHUNKS_PER_DOWNLOAD_MAX, strict=False):
            retry_while_unreachable(partial(self._fetch_chunks, fetch, batch), lambda: self._written_count)
            for digest in batch:
                if (self.folder / digest).stat().st_size != sizes[digest]:
                    raise InvalidBundleError(f"the chunk {digest[:16]} has another size than its file says")

    def _fetch_chunks(self, fetch: ChunkFetcher, digests: Sequence[str]) -> None:
        if missing := [digest for digest in digests if not (self.folder / digest).exists()]:
            for digest, data in fetch(missing):
                write_atomically(self.folder / digest, data, mode=PRIVATE, is_durable=True)
                self._written_count += 1

    def _require_space(self, size_bytes: int) -> None:
        free_bytes, needed_bytes = measure_free_bytes(self.folder), size_bytes + NUMBERS.home_min_free_bytes
        if free_bytes is not None and needed_bytes > free_bytes:
            needed, free = format_byte_size(needed_bytes), format_byte_size(free_bytes)
            raise Refusal(NO_SPACE, f"that needs {needed} of free disk, and there are {free}", status=413)

    def _delete_chunks_except(self, digests: Collection[str]) -> None:
        for file in self.folder.iterdir():
            if file.name != COPY_FILE and file.name not in digests:
                file.unlink(missing_ok=True)


def is_lasting_failure(error: OSError | Refusal) -> bool:
    """Say whether a copy has failed because of a disk, a limit or its content, and not for the moment."""
    return isinstance(error, OSError | InvalidBundleError) or error.status == 413


def _measure_chunks(digest: str, read: ChunkLoader) -> dict[str, int]:
    """Return the size of each chunk of a bundle. Raise Refusal unless it is valid, and small enough for an upload."""
    sizes: dict[str, int] = {}

    def read_and_measure(chunk: str) -> bytes:
        sizes[chunk] = len(data := read(chunk))
        return data

    max_count, max_bytes = NUMBERS.files_max_count, NUMBERS.files_max_bytes
    bundle = Bundle.parse(read_and_measure(digest))
    for chunk, size in iter_chunk_sizes(
        bundle.read_entries(read_and_measure, most=max_count, most_bytes=max_bytes)
    ):
        sizes[chunk] = size
    # A small file may claim the end of a large chunk.
    require_within_bundle_limits(bundle.entries, sum(sizes.values()), max_count, max_bytes)
    return sizes
