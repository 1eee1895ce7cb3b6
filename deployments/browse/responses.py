"""Files as HTTP responses. Nothing in them can run as a part of the site: they are for saving, or plain pictures."""

import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import closing, suppress

from django.http import HttpResponseBase
from django.utils.http import content_disposition_header, http_date

from capabilities.rules.refusal import Refusal
from deployments.browse.rules import PICTURE_MAX_BYTES, detect_image_type, validate_file_path
from deployments.browse.services import FileBrowser
from deployments.ensemble.model import AllocationType
from deployments.formats.archives import (
    END,
    ArchiveFilter,
    build_entry_header,
    filter_archive,
    round_up_to_blocks,
)
from deployments.formats.entries import FILE, BundleEntry
from deployments.logs.responses import ThreadedChunkStream, format_safe_file_stem
from deployments.sharing.checks import CheckedStream

SANDBOX_CSP = "default-src 'none'; sandbox"
NOT_A_FILE = "not_a_file"
MISSING_FILE = b"INCOMPLETE.txt"


def build_download_response(browser: FileBrowser, path: str) -> HttpResponseBase:
    """Return a file to save, or a folder as a tar archive."""
    path = validate_file_path(path)
    try:
        file_info, chunks = browser.start_operation("read", path, 0, 0)
        response = build_stream_response(
            browser, chunks, "application/octet-stream", path.rpartition("/")[2], file_info["bytes"]
        )
        with suppress(ValueError, OverflowError, OSError):  # a workload can give a file any time
            response.headers["Last-Modified"] = http_date(file_info["changed"])
        return response
    except Refusal as refusal:
        if refusal.code != NOT_A_FILE:
            raise
    missing: list[str] = []
    file_info, chunks = browser.start_operation("pack", path, leave_out=missing.append)
    name = file_info["name"]
    if name == ".":
        name = format_safe_file_stem(browser.allocation) if browser.allocation else str(browser.volume)

    def iter_sanitized() -> Iterator[bytes]:
        with closing(chunks):
            yield from filter_archive(chunks, ArchiveFilter())
        is_job = browser.allocation is not None and browser.allocation.type == AllocationType.TASK
        yield build_archive_end(missing if is_job else ())

    return build_stream_response(browser, iter_sanitized(), "application/x-tar", f"{name}.tar")


def build_archive_end(missing: Sequence[str]) -> bytes:
    """Return the end of an archive, with a file that names what it lacks. A download has no other way to say so."""
    if not missing:
        return END
    text = "\n".join(["These files are missing or damaged in this archive:", *missing, ""]).encode()
    entry = BundleEntry(MISSING_FILE, FILE, 0o644, len(text))
    header = build_entry_header(entry, MISSING_FILE, (0, 0), str(int(time.time())))
    return header + text.ljust(round_up_to_blocks(len(text)), b"\0") + END


def build_picture_response(browser: FileBrowser, path: str) -> HttpResponseBase:
    """Return a picture for a page. Raise Refusal if the file is none."""
    file_info, chunks = browser.start_operation("read", validate_file_path(path), 0, 0)
    first = next(chunks, b"")
    kind = detect_image_type(first)
    if not kind or file_info["size"] > PICTURE_MAX_BYTES:
        chunks.close()
        raise Refusal("not_a_picture", f"{path} is no picture that a page can show", status=409)

    def iter_content() -> Iterator[bytes]:
        try:
            yield first
            yield from chunks
        finally:
            chunks.close()

    return build_stream_response(browser, iter_content(), kind, "", file_info["bytes"])


def build_stream_response(
    browser: FileBrowser, chunks: Iterator[bytes], kind: str, name: str, size: int | None = None
) -> HttpResponseBase:
    """Stream the chunks. A browser saves them under `name`; without a name it may show them."""
    response = CheckedStream(
        ThreadedChunkStream(chunks, threading.Event()), check=browser.find_refusal, content_type=kind
    )
    if size is not None:
        response.headers["Content-Length"] = str(size)
    if name and (disposition := content_disposition_header(True, name)):
        response.headers["Content-Disposition"] = disposition
    response.headers["X-Content-Type-Options"] = "nosniff"
    response.headers["Content-Security-Policy"] = SANDBOX_CSP
    response.headers["Cache-Control"] = "no-store"
    response.headers["X-Accel-Buffering"] = "no"
    return response
