"""Seals of the audit log, which reveal every later change, and the removal of secrets from its entries.

An entry's *leaf* is a digest of its content. A seal holds the leaves of its entries in the order of their ids. The node
signs the seal's number, the digest of the previous seal, and the leaves. A leaf outlives its entry, so that a check
can tell an expired entry from a removed one.

The seals cannot show that the newest of them were removed. To notice that, keep the digest of the last seal elsewhere.
"""

import hashlib
import json
import math
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

LEAF_BYTES = 16
_PREFIX = b"dms:audit-seal:1:"
_ID_BYTES = 8


def compute_entry_leaf(entry: Mapping[str, Any]) -> bytes:
    """Return the digest of an entry, with its id, in canonical JSON."""
    text = json.dumps(entry, sort_keys=True, separators=(",", ":"), ensure_ascii=True)
    return hashlib.sha256(text.encode()).digest()[:LEAF_BYTES]


def pack_leaves(leaves: Iterable[tuple[int, bytes]]) -> bytes:
    """Return the ids and leaves as bytes."""
    return b"".join(number.to_bytes(_ID_BYTES, "big") + mark for number, mark in leaves)


def unpack_leaves(packed: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the ids and leaves that `pack` packed. Raises ValueError if bytes are missing."""
    size = _ID_BYTES + LEAF_BYTES
    if len(packed) % size:
        raise ValueError("the leaves of the seal are incomplete")
    for at in range(0, len(packed), size):
        yield int.from_bytes(packed[at : at + _ID_BYTES], "big"), packed[at + _ID_BYTES : at + size]


def compute_seal_digest(number: int, previous: str, packed: bytes) -> str:
    """Return the digest of a seal in hex. `previous` is the digest of the previous seal, empty for the first one."""
    head = number.to_bytes(_ID_BYTES, "big") + bytes.fromhex(previous)
    return hashlib.sha256(head + packed).hexdigest()


def build_seal_payload(value: str) -> bytes:
    """Return the bytes that the node signs for a seal with the digest `value`."""
    return _PREFIX + bytes.fromhex(value)


@dataclass(frozen=True, slots=True)
class Seal:
    """A stored seal. `signed` says whether the node's signature over the digest is valid."""

    number: int
    previous: str
    packed: bytes
    digest: str
    signed: bool


@dataclass(frozen=True, slots=True)
class AuditViolation:
    """A fault of the audit log: what is wrong, the seal's number, and the entry's id (0: the seal itself)."""

    what: str
    seal: int
    entry: int = 0


def check_seal_chain(
    seals: Sequence[Seal], previous: str = "", expected: int = 1
) -> Iterator[AuditViolation]:
    """Yield the faults of consecutive seals.

    `previous` is the digest of the seal before them, and `expected` the number of the first.
    """
    for seal in seals:
        if seal.number != expected:
            yield AuditViolation(f"the seals {expected} to {seal.number - 1} are missing", seal.number)
        elif seal.previous != previous:
            yield AuditViolation("the seal does not follow the previous one", seal.number)
        if seal.digest != compute_seal_digest(seal.number, seal.previous, seal.packed):
            yield AuditViolation("the seal's digest does not match its content", seal.number)
        if not seal.signed:
            yield AuditViolation("the seal is not signed by this node", seal.number)
        previous, expected = seal.digest, seal.number + 1


def check_sealed_entries(
    seal: Seal, actual_leaves: Mapping[int, bytes], expired_until_id: int
) -> Iterator[AuditViolation]:
    """Yield the faults of a seal's entries. `actual_leaves` holds the leaves of the entries that name this seal.

    Entries with an id up to `expired_until_id` may be missing, because they have expired.
    """
    try:
        sealed = dict(unpack_leaves(seal.packed))
    except ValueError as error:
        yield AuditViolation(str(error), seal.number)
        return
    for number, mark in sealed.items():
        if number not in actual_leaves:
            if number > expired_until_id:
                yield AuditViolation("the entry has been removed", seal.number, number)
        elif actual_leaves[number] != mark:
            yield AuditViolation("the entry has been altered", seal.number, number)
    for number in actual_leaves.keys() - sealed.keys():
        yield AuditViolation("the entry has been inserted", seal.number, number)


# Ensembles and envelopes are removed as a whole: they may hold commands, scripts and tokens.
SECRET = re.compile(
    r"pass(word|phrase)|secret|token|private|credential|authorization|api_?key"
    r"|^(link|proof|ensemble|envelope)$",
    re.IGNORECASE,
)
VARIABLES = re.compile(r"^env(ironment)?$", re.IGNORECASE)
# scheme://name:password@host
CREDENTIALS = re.compile(r"(\b[a-z][a-z0-9+.-]{0,20}://[^\s/:@\"']{0,200}):[^\s/@\"']{1,500}@", re.IGNORECASE)
# PostgreSQL stores no NUL, and UTF-8 has no half of a surrogate pair, which JSON can write.
UNSTORABLE = re.compile("[\x00\ud800-\udfff]")
REMOVED = "(removed)"
DEPTH_MAX = 64


def redact_secrets(value: Any, depth: int = 0) -> Any:
    """Return `value` for JSON, without members whose names mean secrets, and without texts of several lines."""
    if depth > DEPTH_MAX:
        return "(too deep)"
    if isinstance(value, Mapping):
        return {
            UNSTORABLE.sub("", str(key)): _redact_field(str(key), item, depth + 1)
            for key, item in value.items()
        }
    if isinstance(value, list | tuple):
        return [redact_secrets(item, depth + 1) for item in value]
    if isinstance(value, str):
        # A text of several lines may be a document with secrets, such as an ensemble with its environment.
        if "\n" in value:
            return f"({len(value)} characters)"
        return CREDENTIALS.sub(rf"\1:{REMOVED}@", UNSTORABLE.sub("", value))
    if isinstance(value, bytes):
        return f"({len(value)} bytes)"
    finite = isinstance(value, float) and math.isfinite(value)
    return value if finite or isinstance(value, int) or value is None else str(value)


def _redact_field(name: str, value: Any, depth: int) -> Any:
    if SECRET.search(name):
        return REMOVED
    if VARIABLES.match(name) and isinstance(value, Mapping | list | tuple):
        # Keep only the names of environment variables, which are {NAME: VALUE} or a list of NAME=VALUE.
        value = [str(variable).partition("=")[0] for variable in value]
    if (
        name.lower() == "command"
        and isinstance(value, list)
        and all(isinstance(argument, str) for argument in value)
    ):
        value = mask_env_values(value)
    return redact_secrets(value, depth)


def mask_env_values(words: Iterable[str], change: Callable[[str], str] = lambda value: REMOVED) -> list[str]:
    """Return a command without the values that `env NAME=VALUE` sets in it, or with what `change` makes of them."""
    changed, after_env = [], False
    for word in words:
        name, equals, value = word.partition("=")
        is_option = word.startswith("-")
        changed.append(f"{name}={change(value)}" if after_env and equals and not is_option else word)
        after_env = word == "env" or (after_env and (is_option or bool(equals)))
    return changed
