"""The form that contracts and statements share: a body that both sites sign, and later acts that one of them signs.

Each site keeps a copy and sends it whole after a change. Copies only gain signatures and acts, so their order of
arrival does not matter.
"""

from __future__ import annotations

import base64
import json
from datetime import UTC, datetime
from enum import StrEnum
from typing import Annotated, ClassVar, Final, Self

from pydantic import AfterValidator, AwareDatetime, Field

from capabilities.key.rules.did import InvalidDidError, decode_did_key, encode_did_key
from capabilities.key.rules.keys import InvalidKeyError, Signer
from capabilities.rules.refusal import Refusal
from node.actors.rules.message import Message

# PostgreSQL stores no NUL.
TEXT: Final = r"^[^\x00]*$"
REFERENCE_MAX: Final = 200
YEARS: Final = range(2000, 3000)


def _whole_second(moment: datetime) -> datetime:
    if moment.year not in YEARS:
        raise ValueError(f"the year must be from {YEARS[0]} to {YEARS[-1]}")
    return moment.astimezone(UTC).replace(microsecond=0)


Moment = Annotated[AwareDatetime, AfterValidator(_whole_second)]
Did = Annotated[str, Field(max_length=160, pattern=r"^did:[!-~]+$")]
Signed = Annotated[str, Field(max_length=200, pattern=r"^[A-Za-z0-9+/=]*$")]


def canonical(message: Message) -> bytes:
    """Return the bytes that are signed: JSON with sorted members, without blanks, and in ASCII."""
    return json.dumps(message.wire(), sort_keys=True, separators=(",", ":")).encode()


class Deed(StrEnum):
    """The things that one site can sign alone."""

    ACCEPT = "accept"
    WITHDRAW = "withdraw"  # a proposal, or its decline
    TERMINATE = "terminate"
    PAY = "pay"
    CONFIRM = "confirm"


class Signature(Message):
    """A site's signature of the body, in base64."""

    did: Did
    signature: Signed


class Act(Message):
    """A deed of one site. Its signature covers the body, too."""

    deed: Deed
    timestamp: Moment
    initiated_by: Did
    reference: str | None = Field(None, max_length=REFERENCE_MAX, pattern=TEXT)
    signature: Signed = ""


class Paper(Message):
    """The signatures and acts of a contract or a statement."""

    # The word in refusals and their codes, and in the prefix of the signed bytes.
    noun: ClassVar[str]

    signatures: list[Signature] = Field(default_factory=list, max_length=2)
    acts: list[Act] = Field(default_factory=list, max_length=4)

    @property
    def body(self) -> Message:
        """The part that both sites sign."""
        raise NotImplementedError

    @property
    def parties(self) -> tuple[str, str]:
        """The DIDs of the provider and the requestor."""
        raise NotImplementedError

    @property
    def signers(self) -> set[str]:
        """The DIDs of the sites that have signed the body."""
        return {one.did for one in self.signatures}

    @property
    def complete(self) -> bool:
        """Whether both sites have signed the body."""
        return self.signers == set(self.parties)

    def act(self, deed: Deed) -> Act | None:
        """Return the first act with this deed; None if there is none."""
        found = (one for one in self.acts if one.deed is deed)
        return min(found, key=lambda one: (one.timestamp, one.initiated_by), default=None)

    def signed(self, key: Signer) -> Self:
        """Return the copy with a site's signature of the body."""
        signature = Signature(did=encode_did_key(key.public), signature=_text(key.sign(self._bytes())))
        return self.model_copy(update={"signatures": [*self.signatures, signature]})

    def with_act(self, key: Signer, deed: Deed, now: datetime, reference: str | None = None) -> Self:
        """Return the copy with a site's act."""
        act = Act(deed=deed, timestamp=now, initiated_by=encode_did_key(key.public), reference=reference)
        act.signature = _text(key.sign(self._bytes(act)))
        return self.model_copy(update={"acts": [*self.acts, act]})

    def joined(self, other: Self) -> Self:
        """Return the copy with what only another copy of the same body has."""
        done = self._done
        signatures = [one for one in other.signatures if one.did not in self.signers]
        acts = [one for one in other.acts if (one.deed, one.initiated_by) not in done]
        return self.model_copy(update={"signatures": self.signatures + signatures, "acts": self.acts + acts})

    def has_more_than(self, other: Self) -> bool:
        """Say whether this copy has a signature or an act that the other one lacks."""
        return bool(self.signers - other.signers or self._done - other._done)

    def refusal(self, fault: str, why: str, hint: str = "") -> Refusal:
        """Return the refusal of this copy. Its code is the noun with the fault, such as `contract_forged`."""
        return Refusal(f"{self.noun}_{fault}", f"the {self.noun} is {fault}: {why}", status=409, hint=hint)

    def check_signatures(self) -> None:
        """Raise Refusal unless each signature is that of a party for just these bytes."""
        if len(self.signers) < len(self.signatures) or len(self._done) < len(self.acts):
            raise self.refusal("forged", "a site has signed the same thing twice")
        signed = [(one.did, one.signature, self._bytes(), "it") for one in self.signatures]
        signed += [
            (one.initiated_by, one.signature, self._bytes(one), f"the act `{one.deed}`") for one in self.acts
        ]
        for did, signature, covered, what in signed:
            if did not in self.parties:
                raise self.refusal("forged", f"{did} has signed {what}, and is no party")
            if not _verified(did, covered, signature):
                raise self.refusal("forged", f"{did} has not signed {what} as it stands")

    def check_between(self, sender: str, receiver: str) -> None:
        """Raise Refusal unless the sites that send and receive this copy are its parties."""
        if {sender, receiver} != set(self.parties):
            raise self.refusal("replayed", f"it is between {' and '.join(self.parties)}")

    @property
    def _done(self) -> set[tuple[Deed, str]]:
        return {(one.deed, one.initiated_by) for one in self.acts}

    def _bytes(self, act: Act | None = None) -> bytes:
        body = f"dms-{self.noun}-".encode() + canonical(self.body)
        return body + canonical(act.model_copy(update={"signature": ""})) if act else body


def _text(signature: bytes) -> str:
    return base64.b64encode(signature).decode()


def _verified(did: str, covered: bytes, signature: str) -> bool:
    try:
        return decode_did_key(did).verify(covered, base64.b64decode(signature, validate=True))
    except (InvalidDidError, InvalidKeyError, ValueError):
        return False
