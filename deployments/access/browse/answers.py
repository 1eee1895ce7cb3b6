"""Files as HTTP responses. Nothing in them can run as a part of the site: they are for saving, or plain pictures."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import closing, suppress

from django.http import HttpResponseBase
from django.utils.http import content_disposition_header, http_date

from capabilities.rules.refusal import Refusal
from deployments.access.browse.services import Browsed
from deployments.access.sharing.checks import CheckedStream
from deployments.lifecycle.allocation.logs import Followed
from deployments.rules.browsing import PICTURE_MAX_BYTES, path_checked, picture
from deployments.spec.formats.archives import sifted

ALONE = "default-src 'none'; sandbox"
NOT_A_FILE = "not_a_file"


def download(place: Browsed, path: str) -> HttpResponseBase:
    """Return a file to save, or a folder as a tar archive."""
    path = path_checked(path)
    try:
        told, chunks = place.begin("read", path, 0, 0)
        response = _answer(place, chunks, "application/octet-stream", path.rpartition("/")[2], told["bytes"])
        with suppress(ValueError, OverflowError, OSError):  # a workload can give a file any time
            response.headers["Last-Modified"] = http_date(told["changed"])
        return response
    except Refusal as refusal:
        if refusal.code != NOT_A_FILE:
            raise
    told, chunks = place.begin("pack", path)
    name = told["name"] if told["name"] != "." else str(place.allocation or place.volume)

    def harmless() -> Iterator[bytes]:
        with closing(chunks):
            yield from sifted(chunks)

    return _answer(place, harmless(), "application/x-tar", f"{name}.tar")


def shown(place: Browsed, path: str) -> HttpResponseBase:
    """Return a picture for a page. Raise Refusal if the file is none."""
    told, chunks = place.begin("read", path_checked(path), 0, 0)
    first = next(chunks, b"")
    kind = picture(first)
    if not kind or told["size"] > PICTURE_MAX_BYTES:
        chunks.close()
        raise Refusal("not_a_picture", f"{path} is no picture that a page can show", status=409)

    def whole() -> Iterator[bytes]:
        try:
            yield first
            yield from chunks
        finally:
            chunks.close()

    return _answer(place, whole(), kind, "", told["bytes"])


def _answer(
    place: Browsed, chunks: Iterator[bytes], kind: str, name: str, size: int | None = None
) -> HttpResponseBase:
    """Stream the chunks. A browser saves them under `name`; without a name it may show them."""
    response = CheckedStream(Followed(chunks, threading.Event()), check=place.refused, content_type=kind)
    if size is not None:
        response.headers["Content-Length"] = str(size)
    if name and (disposition := content_disposition_header(True, name)):
        response.headers["Content-Disposition"] = disposition
    response.headers["X-Content-Type-Options"] = "nosniff"
    response.headers["Content-Security-Policy"] = ALONE
    response.headers["Cache-Control"] = "no-store"
    response.headers["X-Accel-Buffering"] = "no"
    return response
