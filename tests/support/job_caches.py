"""Keeps the caches of jobs from passing between tests, which share a home."""

import shutil
from collections.abc import Iterator
from contextlib import contextmanager

from django.conf import settings

from node.volumes.rules import JOB_CACHE_VOLUME
from node.volumes.services import DELETED_PREFIX


@contextmanager
def remove_job_caches() -> Iterator[None]:
    """Remove all caches after the block, also half-cleared ones."""
    yield
    volumes = settings.DMS_HOME.path("work", "volumes")
    for folder in (*volumes.glob(f"*/{JOB_CACHE_VOLUME}"), *volumes.glob(f"*/{DELETED_PREFIX}*")):
        shutil.rmtree(folder)
