"""How the people of one site stay apart at a provider, which knows only the site and a key for each person.

The key is in the names of a person's volumes, which works with providers of every release. All else that a provider
stores for a person is under their `keeper`. Quotas, allowances and grants count for the site.
"""

import hashlib
import re
from typing import Final

# The task that tells one such site which volumes to delete, and asks it for the others.
COMPARE: Final = "workers.tasks.volumes.compare"
KEY_LENGTH: Final = 16
KEY_PATTERN: Final = f"[0-9a-f]{{{KEY_LENGTH}}}"
NAME_MAX: Final = 128
_WITH_KEY: Final = re.compile(rf"(.+)\.({KEY_PATTERN})")


def derive_person_key(person_did: str, provider_did: str) -> str:
    """Return the key of a person at one provider. It tells no name, and is another one at each provider."""
    return hashlib.sha256(f"{provider_did}\0{person_did}".encode()).hexdigest()[:KEY_LENGTH]


def build_keeper_id(owner_did: str, key: str) -> str:
    """Return for whom a node keeps files and images: the owner, or the person with this key of the owning site."""
    return f"{owner_did}#{key}" if key else owner_did


def split_keeper_id(text: str) -> tuple[str, str]:
    """Return the DID of a keeper's owner, and the key of the person; it is empty for the owner as a whole."""
    did, _, key = text.partition("#")
    return did, key


def append_person_key(name: str, key: str) -> str:
    """Return the name of a person's volume at a provider. A name that would be too long ends with its digest."""
    if not key:
        return name
    max_length = NAME_MAX - KEY_LENGTH - 1
    if len(name) > max_length:
        name = name[: max_length - KEY_LENGTH] + hashlib.sha256(name.encode()).hexdigest()[:KEY_LENGTH]
    return f"{name}.{key}"


def split_person_key(stored: str) -> tuple[str, str]:
    """Return the name and the person's key of a volume at a provider; the key is empty if the name has none."""
    match = _WITH_KEY.fullmatch(stored)
    return (match[1], match[2]) if match else (stored, "")


def derive_keeper_folder(text: str) -> str:
    """Return the name of a keeper's folder. That of a person of another site begins with that of the site."""
    did, key = split_keeper_id(text)
    return hashlib.sha256(did.encode()).hexdigest()[:32] + (f"-{key}" if key else "")


def extract_owner_folder(folder: str) -> str:
    """Return the name of the owner's folder for the name of a keeper's folder."""
    return folder.partition("-")[0]
