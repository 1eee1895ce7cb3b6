"""Preparation of a process before it serves requests."""

from django.urls import get_resolver

from capabilities.config.garbage_collection import pause_gc_while_loading


def warm_up_process() -> None:
    """Load all routes and views, so that the first request need not, and exclude them from garbage collection.

    A full collection checks all objects. Some hundred thousand of them belong to libraries and are never freed, and
    checking them stops every request for a tenth of a second or more. The collector skips frozen objects.
    """
    with pause_gc_while_loading():
        assert get_resolver().url_patterns
