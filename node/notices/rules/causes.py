"""Tells causes apart, so that a trouble which lasts is one notice, and a new one is another."""

import hashlib
import re
from typing import Final

# Sizes, times and ids differ from try to try, and so do the words of a program, which stand in parentheses.
VOLATILE_PARTS: Final = re.compile(r"\(.*\)|\b\d[\w.,:]*|\b[0-9a-f]{8,}\b")


def fingerprint_errors(*errors: str) -> str:
    """Return a part of a notice's key that is the same for faults with the same causes."""
    causes = sorted({VOLATILE_PARTS.sub("", error) for error in errors})
    return hashlib.sha256("\n".join(causes).encode(errors="replace")).hexdigest()[:16]
