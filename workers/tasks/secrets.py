"""Gives the site's worker nodes the secrets of their allocations."""

from __future__ import annotations

from celery import shared_task

from workers.runtime.pool import Lane
from workers.storage.secret.fetching import give as give_secrets

GIVES = Lane("secrets", 8)


@shared_task
@GIVES()
def give(pipe: str, allocation_id: str) -> None:
    """Write the secrets of an allocation into a pipe, sealed for its node."""
    give_secrets(pipe, allocation_id)
