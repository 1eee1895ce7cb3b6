"""Lets a test search a page for a short word without finding it by chance."""

from __future__ import annotations

import re


def strip_random_words(page: str) -> str:
    """Remove CSRF tokens and the keys of DIDs: one token in 4,000 contains a given word of three letters."""
    return re.sub(r'(name="csrfmiddlewaretoken" value="|data-csrf="|did:key:)\w+', r"\1", page)
