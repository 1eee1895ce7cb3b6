"""Reads the folder of a job as the job has left it."""

import os
import posixpath
from functools import cached_property

from deployments.code.uploads import JobUpload
from deployments.formats.entries import FOLDER, BundleEntry
from deployments.results.reader import ResultsReader
from deployments.results.rules.descriptions import OmissionKind


class JobFolderReader(ResultsReader):
    """A version of results, together with the uploaded files that its job has neither changed nor deleted."""

    def __init__(self, results: ResultsReader) -> None:
        super().__init__(results.store, results.version)
        self._results = results

    @cached_property
    def upload(self) -> JobUpload | None:
        """The upload, if the results have all its changes. Otherwise, any of its files might be outdated."""
        allocation = self.version.allocation
        upload = JobUpload.find(allocation)
        is_whole = all(omission.kind is OmissionKind.ABSENT for omission in self.version.record.omissions)
        if not (upload and is_whole and upload.store.root == self.store.root):
            return None
        return (
            upload
            if self.version.place_by_path.get(allocation.parsed_spec.keep_changes) == upload.folder
            else None
        )

    @cached_property
    def entries(self) -> dict[bytes, BundleEntry]:
        """All entries by their names."""
        if (upload := self.upload) is None:
            return self._results.entries
        entries, covered = dict(self._results.entries), self._list_covered_names(upload)
        for entry in upload.list_stored_entries():  # a folder comes before its content
            name = upload.locate_entry(entry)
            above = entries.get(posixpath.dirname(name))
            if name in covered or posixpath.dirname(name) in covered:
                covered.add(name)
            elif above and above.type == FOLDER:
                entries.setdefault(name, entry.copy_to(name))
        return entries

    def has_chunk(self, chunk: str) -> bool:
        """Say whether a chunk belongs to the results or to the upload."""
        if self.store.is_chunk_in_bundle(self.version.digest, chunk):
            return True
        return self.upload is not None and self.upload.has_chunk(chunk)

    def _list_covered_names(self, upload: JobUpload) -> set[bytes]:
        """Return where the upload does not show: at mounts, at deletions, and at results that are stored whole."""
        spec = self.version.allocation.parsed_spec
        places = [
            *map(self.make_absolute, spec.named_results),
            *(volume.mount_destination for volume in spec.volumes),
            *(file.path for file in spec.workload.files),
        ]
        below = (place for place in map(posixpath.normpath, places) if place.startswith(f"{upload.folder}/"))
        return {os.fsencode(place[1:]) for place in below} | self._results.deleted_names
