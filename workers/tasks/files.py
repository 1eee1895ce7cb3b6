"""Gives the site's worker nodes the files of their allocations."""

from __future__ import annotations

from celery import shared_task

from capabilities.rules.numbers import NUMBERS
from workers.runtime.pool import Lane
from workers.storage.files.serving import serve as serve_parts

SERVES = Lane("files", 2 * NUMBERS.files_asks_at_once)


@shared_task
@SERVES()
def serve(pipe: str, allocation_id: str, digest: str, parts: list[str]) -> None:
    """Write parts of an allocation's files into a pipe."""
    serve_parts(pipe, allocation_id, digest, parts)
