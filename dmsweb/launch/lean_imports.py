"""Loads libraries without those of their optional parts that a site never uses. That saves about 20 MB."""

from __future__ import annotations

import sys
from importlib import import_module
from typing import Final

# Each library tries to import this module, and does without it if it is missing.
UNUSED_PARTS: Final = {
    "httpcore": "trio",  # for asynchronous requests under trio
    "httpx": "httpx._main",  # its command line
    "redis": "opentelemetry",  # its own metrics
    "rest_framework.compat": "django.contrib.postgres",  # fields that only PostgreSQL has, with its driver
}


def import_libraries_without_unused_parts() -> None:
    """Import each library while its unused part seems to be missing. Other code can import that part afterwards."""
    for library, part in UNUSED_PARTS.items():
        if part not in sys.modules:
            sys.modules[part] = None  # type: ignore[assignment]  # Python's way to make an import fail
            try:
                import_module(library)
            finally:
                del sys.modules[part]
