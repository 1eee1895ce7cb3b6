"""Versions of results, stored as a node stores them."""

import io
import tarfile

from deployments.formats.archives import open_chunk_stream
from deployments.formats.entries import FILE
from deployments.results.rules.descriptions import AttemptResults, Omission
from deployments.results.versions import record_results
from tests.support.archives import make_archive
from workers.results.builder import ResultsBuilder, import_archive
from workers.results.store import ResultsStore


def build_version(store, paths, archive):
    """Store an archive whose names begin with positions. Return the digest, and the size of the files."""
    with ResultsBuilder(store) as builder:
        import_archive(builder, open_chunk_stream([archive]), lambda name: name)
        return builder.finish(paths).digest, builder.measure_files()


def store_results(allocation, place, *entries, left_out=()):
    """Record the entries of `make_archive` as the results of the current attempt. `0` stands for `place`."""
    paths = allocation.parsed_spec.results or (place,)
    digest, size = build_version(ResultsStore.for_job(allocation), paths, make_archive(*entries).read())
    left = AttemptResults(size, (place,), tuple(map(Omission, left_out)), paths=paths)
    return record_results(allocation, left, digest)


def pack_files(**files):
    """Return an archive with these contents in the folder `0`."""
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w") as tar:
        for name, content in files.items():
            entry = tarfile.TarInfo(f"0/{name}")
            entry.size = len(content)
            tar.addfile(entry, io.BytesIO(content))
    return archive.getvalue()


def read_files(reader):
    """Return the content of each file of a version, by its absolute path."""
    files = (entry for entry in reader.entries.values() if entry.type == FILE)
    return {f"/{entry.path.decode()}": b"".join(reader.read_file(entry)) for entry in files}
