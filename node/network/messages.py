"""The messages of the membership protocol, written as JSON and read with bounds."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Any, Final, Self

from node.network.claims import ID_MAX, MemberClaim
from node.network.roster import PARTS

TABLE_MAX: Final = 256  # claims in one message of a table
TABLE_MAX_BYTES: Final = 200_000  # of them together
SEQUENCE_MAX: Final = 2**53 - 1


class MemberMessageKind(StrEnum):
    """The purpose of a message."""

    PING = "ping"  # are you there?
    ASK = "ask"  # probe `subject` for me
    ACK = "ack"  # `subject` (empty: the sender) is there
    NACK = "nack"  # I am here, and `subject` does not answer me either
    GOSSIP = "gossip"  # news, no answer wanted
    JOIN = "join"  # here I am, send me your table
    DIGESTS = "digests"  # my table, in short: send me yours where it differs
    TABLE = "table"  # claims of a table; with digests: send me yours where they differ


@dataclass(frozen=True, slots=True)
class MemberMessage:
    """One message between members. `sequence`: the number of the asker's probe. `claims`: news about any members."""

    kind: MemberMessageKind
    sequence: int = 0
    subject: str = ""
    address: str = ""
    claims: tuple[MemberClaim, ...] = ()
    digests: tuple[int, ...] = ()

    def document(self) -> dict[str, Any]:
        """Return the message as JSON, without empty members."""
        document: dict[str, Any] = {"kind": self.kind.value}
        document |= {"seq": self.sequence} if self.sequence else {}
        document |= {"of": self.subject} if self.subject else {}
        document |= {"addr": self.address} if self.address else {}
        document |= {"claims": [claim.document() for claim in self.claims]} if self.claims else {}
        return document | ({"digests": [f"{value:016x}" for value in self.digests]} if self.digests else {})

    @classmethod
    def parse(cls, body: Any) -> Self:
        """Return the message of a JSON object. ValueError says what is wrong with it."""
        if not isinstance(body, dict):
            raise ValueError("a message is an object")
        claims, digests = body.get("claims", []), body.get("digests", [])
        if not isinstance(claims, list) or len(claims) > TABLE_MAX:
            raise ValueError(f"claims is a list of at most {TABLE_MAX}")
        if not isinstance(digests, list) or len(digests) not in (0, PARTS):
            raise ValueError(f"digests is a list of {PARTS}")
        sequence = body.get("seq", 0)
        if type(sequence) is not int or not 0 <= sequence <= SEQUENCE_MAX:
            raise ValueError("seq is a whole number from 0 to 2^53 - 1")
        return cls(
            MemberMessageKind(str(body.get("kind"))),
            sequence,
            _read_text_field(body, "of", ID_MAX),
            _read_text_field(body, "addr", 512),
            tuple(MemberClaim.parse(item) for item in claims),
            tuple(_parse_digest(item) for item in digests),
        )


@dataclass(frozen=True, slots=True)
class OutboundMemberMessage:
    """A message on its way out. `to`: a member's id, empty where only an `address` is known (a join)."""

    to: str
    message: MemberMessage
    address: str = ""


def chunk_claims(claims: Iterable[MemberClaim]) -> list[tuple[MemberClaim, ...]]:
    """Return the claims of a table in parts that each fit into a message, however long their texts are."""
    parts: list[list[MemberClaim]] = [[]]
    size = 0
    for claim in claims:
        size += claim.size
        if len(parts[-1]) == TABLE_MAX or size > TABLE_MAX_BYTES:
            parts.append([])
            size = claim.size
        parts[-1].append(claim)
    return [tuple(part) for part in parts]


def _read_text_field(body: Mapping[str, Any], name: str, longest: int) -> str:
    value = body.get(name, "")
    if not isinstance(value, str) or len(value) > longest:
        raise ValueError(f"{name} is a text of at most {longest} characters")
    return value


def _parse_digest(value: Any) -> int:
    if not isinstance(value, str) or len(value) != 16:
        raise ValueError("a digest is 16 hexadecimal digits")
    return int(value, 16)
