"""How the people of one site stay apart at a provider, which knows only the site and a key for each person.

The key is in the names of a person's volumes, which works with providers of every release. All else that a provider
stores for a person is under their `keeper`. Quotas, allowances and grants count for the site.
"""

from __future__ import annotations

import hashlib
import re
from typing import Final

# The first release that takes a person's key with a commit, and that lists, shows and deletes a site's volumes.
PEOPLE_SINCE: Final = "0.3.0"
# The task that tells one such site which volumes to delete, and asks it for the others.
COMPARE: Final = "workers.tasks.volumes.compare"
KEY_LENGTH: Final = 16
KEY_PATTERN: Final = f"[0-9a-f]{{{KEY_LENGTH}}}"
NAME_MAX: Final = 128
_WITH_KEY: Final = re.compile(rf"(.+)\.({KEY_PATTERN})")


def person_key(person_did: str, provider_did: str) -> str:
    """Return the key of a person at one provider. It tells no name, and is another one at each provider."""
    return hashlib.sha256(f"{provider_did}\0{person_did}".encode()).hexdigest()[:KEY_LENGTH]


def keeper(owner_did: str, key: str) -> str:
    """Return for whom a node keeps files and images: the owner, or the person with this key of the owning site."""
    return f"{owner_did}#{key}" if key else owner_did


def keeper_parts(text: str) -> tuple[str, str]:
    """Return the DID of a keeper's owner, and the key of the person; it is empty for the owner as a whole."""
    did, _, key = text.partition("#")
    return did, key


def name_with_key(name: str, key: str) -> str:
    """Return the name of a person's volume at a provider. A name that would be too long ends with its digest."""
    if not key:
        return name
    room = NAME_MAX - KEY_LENGTH - 1
    if len(name) > room:
        name = name[: room - KEY_LENGTH] + hashlib.sha256(name.encode()).hexdigest()[:KEY_LENGTH]
    return f"{name}.{key}"


def name_parts(stored: str) -> tuple[str, str]:
    """Return the name and the person's key of a volume at a provider; the key is empty if the name has none."""
    found = _WITH_KEY.fullmatch(stored)
    return (found[1], found[2]) if found else (stored, "")


def folder_name(text: str) -> str:
    """Return the name of a keeper's folder. That of a person of another site begins with that of the site."""
    did, key = keeper_parts(text)
    return hashlib.sha256(did.encode()).hexdigest()[:32] + (f"-{key}" if key else "")


def owners_part(folder: str) -> str:
    """Return the name of the owner's folder for the name of a keeper's folder."""
    return folder.partition("-")[0]
