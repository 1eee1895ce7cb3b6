"""The names of accounts and computers, made from any text that a joining computer sends."""

import re
import unicodedata
from collections.abc import Iterable
from itertools import chain, count
from typing import Final

ACCOUNT_NAME_MAX: Final = 30
COMPUTER_NAME_MAX: Final = 60
# Commands take the first of these for the site's administrator, and people would take the others for one.
RESERVED_NAMES: Final = ("admin", "administrator", "root")


def derive_account_name(texts: Iterable[str], taken: Iterable[str]) -> str:
    """Return a free name from the first usable text. A number is added if it is taken, in any letter case."""
    stem = next(filter(None, (_simplify(text.lower(), ACCOUNT_NAME_MAX) for text in texts)), "friend")
    unavailable = {name.lower() for name in (*RESERVED_NAMES, *taken)}
    candidates = chain([stem], (f"{stem}-{number}" for number in count(2)))
    return next(name for name in candidates if name not in unavailable)


def derive_computer_name(host_name: str) -> str:
    """Return the first label of a host name, in a form that is safe in terminals and mails."""
    return _simplify(host_name.partition(".")[0], COMPUTER_NAME_MAX) or "computer"


def _simplify(text: str, max_length: int) -> str:
    without_accents = unicodedata.normalize("NFKD", text).encode("ascii", "ignore").decode()
    return "-".join(re.findall("[A-Za-z0-9]+", without_accents))[:max_length].rstrip("-")
