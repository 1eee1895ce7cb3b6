"""Compares the upload of a job with the folder from which `run` has sent it."""

import os
from collections.abc import Iterator
from itertools import count
from pathlib import Path
from typing import Final
from urllib.parse import unquote_to_bytes

from deployments.spec.ensemble.job_defaults import RUN_FOLDER, SINGLE_JOB_NAME
from deployments.spec.formats.bundle import compute_chunk_digest
from deployments.spec.formats.entries import BUNDLE_CHUNK_BYTES, format_mtime
from dmsweb.client import answers
from dmsweb.client.session import SiteSession
from dmsweb.client.single_task import FOLDER

PAGE_SIZE: Final = 5000


def iter_changed_files(session: SiteSession, job: answers.DeploymentDetail) -> Iterator[str]:
    """Yield the uploaded files that were changed or deleted since; none if this computer lacks the folder."""
    encoded_folder, digest = job["metadata"].get(RUN_FOLDER), _find_upload_digest(job)
    if not (encoded_folder and digest and (folder := Path(_decode_path(encoded_folder))).is_dir()):
        return
    for offset in count(0, PAGE_SIZE):
        request = {"Bundle": digest, "Limit": PAGE_SIZE, "Offset": offset}
        files = session.call("/dms/node/deployment/files/list", request)["Files"]
        for file in files:
            if _has_changed(folder / (path := _decode_path(file["path"])), file):
                yield path
        if len(files) < PAGE_SIZE:
            return


def _find_upload_digest(job: answers.DeploymentDetail) -> str | None:
    allocations = (job.get("ensemble") or {}).get("V1", {}).get("allocations", {})
    execution = allocations.get(SINGLE_JOB_NAME, {}).get("execution", {})
    mounts = execution.get("params", {}).get("files") or ()
    return next((mount.get("bundle") for mount in mounts if mount["path"] == FOLDER), None)


def _decode_path(text: str) -> str:
    return os.fsdecode(unquote_to_bytes(text))


def _has_changed(path: Path, uploaded: answers.UploadedFile) -> bool:
    try:
        status = path.stat()
        if not path.is_file() or status.st_size != uploaded["size"]:
            return True
        if format_mtime(status.st_mtime_ns) == uploaded["modified"]:
            return False
        with path.open("rb") as file:
            return any(
                compute_chunk_digest(file.read(BUNDLE_CHUNK_BYTES)) != digest for digest in uploaded["chunks"]
            )
    except OSError:
        return True
