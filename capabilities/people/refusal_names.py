"""Replaces the DIDs in a refusal with the names that this site knows for them."""

import re
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from http import HTTPStatus
from typing import Final

from capabilities.people.guest_scope import select_nameable_identities
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from capabilities.services import get_did_suffix

# In `DID/name` and `DID#key`, the DID is part of something to type.
_STANDALONE_DID: Final = re.compile(r"\bdid:key:[1-9A-HJ-NP-Za-km-z]{20,}(?![\w/#])")


def replace_dids_with_names(text: str) -> str:
    """Return a sentence with names. DIDs stay in commands, and where two of them have the same name."""
    sentence, program, arguments = text.partition(f"{DMS} ")
    dids = _STANDALONE_DID.findall(sentence)
    if not dids:
        return text
    names = dict(
        select_nameable_identities().filter(did__in=dids).exclude(name="").values_list("did", "name")
    )
    counts = Counter(names.values())
    unique_names = {
        did: name for did, name in names.items() if counts[name] == 1 and name != get_did_suffix(did)
    }
    sentence = _STANDALONE_DID.sub(lambda match: unique_names.get(match[0], match[0]), sentence)
    return sentence + program + arguments


@contextmanager
def use_names_in_refusals() -> Iterator[None]:
    """Reword a refusal for a person of this site. Its hint and its fields for programs keep their DIDs."""
    try:
        yield
    except Refusal as refusal:
        _insert_names(refusal)
        raise


def _insert_names(refusal: Refusal) -> None:
    # "Not found" must not reveal that a DID is known, and a list of choices exists because a name is not enough.
    if refusal.status == HTTPStatus.NOT_FOUND or "choices" in refusal.members:
        return
    refusal.detail = replace_dids_with_names(refusal.detail)
    refusal.reasons = tuple(
        replace(reason, message=replace_dids_with_names(reason.message)) for reason in refusal.reasons
    )
