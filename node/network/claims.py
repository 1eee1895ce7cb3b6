"""Claims about members, and which of two claims counts.

Claims about one member form a join-semilattice: `merge` is commutative, associative and idempotent. So it does not
matter in what order, how often or by which ways claims arrive. A later incarnation beats an earlier one; within one,
left beats gone, gone beats suspected, and suspected beats alive. Only the member itself raises its incarnation: that
is how it refutes a claim.
"""

from __future__ import annotations

import functools
import hashlib
from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Any, Final, Self

# How many observers a suspicion keeps. More of them would change nothing.
OBSERVERS_MAX: Final = 4
ID_MAX: Final = 160
ADDRESS_MAX: Final = 512
PROOF_MAX: Final = 256
NAMES_BYTES: Final = 128  # of a claim without its texts
INCARNATION_MAX: Final = 2**53 - 1


class MemberState(StrEnum):
    """The state of a member."""

    ALIVE = "alive"
    SUSPECTED = "suspected"
    GONE = "gone"
    LEFT = "left"


RANK: Final[Mapping[MemberState, int]] = {
    MemberState.ALIVE: 0,
    MemberState.SUSPECTED: 1,
    MemberState.GONE: 2,
    MemberState.LEFT: 3,
}
PRESENT_STATES: Final = frozenset({MemberState.ALIVE, MemberState.SUSPECTED})


@dataclass(frozen=True, slots=True)
class MemberClaim:
    """A claim about a member. `by`: who observed it; empty when the member says it itself. `proof`: the member's own
    signature of its id, incarnation, address and whether it leaves; this module does not read it."""

    id: str
    incarnation: int
    state: MemberState = MemberState.ALIVE
    address: str = ""
    proof: str = ""
    by: tuple[str, ...] = ()

    @property
    def rank(self) -> tuple[int, int]:
        """The rank that decides between two claims."""
        return (self.incarnation, RANK[self.state])

    @property
    def size(self) -> int:
        """The highest number of bytes that the claim takes as JSON."""
        texts = (self.id, self.address, self.proof, *self.by)
        # JSON writes a quote or a backslash as two characters. `parse` accepts nothing that takes more.
        return NAMES_BYTES + 2 * sum(map(len, texts))

    def document(self) -> dict[str, Any]:
        """Return the claim as JSON; what is empty is left out."""
        document: dict[str, Any] = {"id": self.id, "inc": self.incarnation, "state": self.state.value}
        document |= {"addr": self.address} if self.address else {}
        document |= {"proof": self.proof} if self.proof else {}
        return document | ({"by": list(self.by)} if self.by else {})

    @classmethod
    def parse(cls, body: Any) -> Self:
        """Return the claim of a JSON object. ValueError says what is wrong with it."""
        if not isinstance(body, dict):
            raise ValueError("a claim is an object")
        incarnation = body.get("inc")
        if type(incarnation) is not int or not 0 <= incarnation <= INCARNATION_MAX:
            raise ValueError("inc is a whole number from 0 to 2^53 - 1")
        by = body.get("by", [])
        if not isinstance(by, list) or len(by) > OBSERVERS_MAX:
            raise ValueError(f"by is a list of at most {OBSERVERS_MAX} ids")
        return cls(
            _read_text_field(body, "id", ID_MAX, 1),
            incarnation,
            MemberState(str(body.get("state"))),
            _read_text_field(body, "addr", ADDRESS_MAX),
            _read_text_field(body, "proof", PROOF_MAX),
            tuple(sorted({_validate_id(item) for item in by})),
        )


def merge_claims(claim: MemberClaim, other: MemberClaim) -> MemberClaim:
    """Return the claim that two claims make together. Raise ValueError when they are about different members."""
    if claim.id != other.id:
        raise ValueError(f"claims about two members: {claim.id} and {other.id}")
    if claim == other:
        return claim
    high, low = (claim, other) if claim.rank >= other.rank else (other, claim)
    if high.incarnation > low.incarnation:
        return high
    # The address belongs to the incarnation, whatever state is claimed.
    address, proof = max((high.address, high.proof), (low.address, low.proof))
    by = high.by
    if high.rank == low.rank:
        by = tuple(sorted({*high.by, *low.by})[:OBSERVERS_MAX])
    return MemberClaim(high.id, high.incarnation, high.state, address, proof, by)


def is_newer_claim(current: MemberClaim | None, incoming: MemberClaim) -> bool:
    """Say whether `incoming` ranks higher than what is known. More observers alone are not news to pass on."""
    return current is None or incoming.rank > current.rank


def hash_claim(claim: MemberClaim) -> int:
    """Return a hash of 64 bits of what two tables must agree on."""
    text = f"{claim.id}\x00{claim.incarnation}\x00{RANK[claim.state]}".encode()
    return int.from_bytes(hashlib.blake2b(text, digest_size=8).digest(), "big")


@functools.lru_cache(maxsize=65_536)
def compute_partition_index(member_id: str, buckets: int) -> int:
    """Return the number of the table's part that a member belongs to."""
    return int.from_bytes(hashlib.blake2b(member_id.encode(), digest_size=4).digest(), "big") % buckets


def _read_text_field(body: Mapping[str, Any], name: str, longest: int, shortest: int = 0) -> str:
    value = body.get(name, "")
    if not isinstance(value, str) or not shortest <= len(value) <= longest or not _is_printable_ascii(value):
        raise ValueError(f"{name} is a text of {shortest} to {longest} characters of ASCII")
    return value


def _validate_id(value: Any) -> str:
    if not isinstance(value, str) or not 0 < len(value) <= ID_MAX or not _is_printable_ascii(value):
        raise ValueError(f"an id is a text of 1 to {ID_MAX} characters of ASCII")
    return value


def _is_printable_ascii(value: str) -> bool:
    """Say whether a text is about as long in JSON, because others have to pass it on."""
    return value.isascii() and value.isprintable()
