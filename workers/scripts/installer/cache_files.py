"""Names and stores the small records in a person's cache that spare a later job some work."""

from __future__ import annotations

import hashlib
import json
import os
import re
import sys
import sysconfig
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

PASSWORD_IN_URL: Final = re.compile(r"(?<=://)(?!git@)[^/\s]*@")


def compute_cache_key(*parts: object) -> str:
    """Return the name for something in the cache that depends on these parts, and on the image's Python."""
    content = json.dumps([sys.version, sys.executable, sysconfig.get_platform(), *parts], sort_keys=True)
    return hashlib.sha256(content.encode()).hexdigest()[:32]


def load_record(path: Path) -> Any:
    """Return a stored value; None if the cache has lost it."""
    with suppress(FileNotFoundError, ValueError):  # a power cut may have left the file empty
        return json.loads(path.read_text())
    return None


def save_record(path: Path, value: object) -> None:
    """Store a value, unless it has a password. The cache holds no credentials."""
    text = json.dumps(value)
    if not PASSWORD_IN_URL.search(text):
        path.parent.mkdir(exist_ok=True)
        staged = path.with_suffix(f".{os.urandom(8).hex()}")
        staged.write_text(text)
        staged.replace(path)
