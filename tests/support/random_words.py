"""Lets a test search a page or a file for a short word or number without finding it by chance."""

import re

RANDOM_WORD = re.compile(
    r"""
      [A-Za-z0-9+/]{43}=                           # a WireGuard key
    | [A-Za-z0-9]{32,}                             # a CSRF token, a deployment ID, a DID or a peer ID
    | [0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}  # a UUID
    | (?<=:\d\d)\.\d{6}                            # the microseconds of a time
    """,
    re.VERBOSE,
)


def strip_random_words(text: str) -> str:
    """Remove what differs by chance from run to run: one token in 4,000 contains a given word of three letters."""
    return RANDOM_WORD.sub("", text)
