"""The form that contracts and statements share: a body that both sites sign, and later acts that one of them signs.

Each site keeps a copy and sends it whole after a change. Copies only gain signatures and acts, so their order of
arrival does not matter.

Both sites sign `dms-contract-` or `dms-statement-`, followed by the body as canonical JSON. The signature of an act
covers the same bytes, followed by the act with an empty signature. A site answers an outdated copy with its own, which
brings the other site up to date after a restore from a backup.
"""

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


def _truncate_to_second(moment: datetime) -> datetime:
    if moment.year not in YEARS:
        raise ValueError(f"the year must be from {YEARS[0]} to {YEARS[-1]}")
    return moment.astimezone(UTC).replace(microsecond=0)


Moment = Annotated[AwareDatetime, AfterValidator(_truncate_to_second)]
Did = Annotated[str, Field(max_length=160, pattern=r"^did:[!-~]+$")]
Signed = Annotated[str, Field(max_length=200, pattern=r"^[A-Za-z0-9+/=]*$")]


def to_canonical_bytes(message: Message) -> bytes:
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


class SignedDocument(Message):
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
        return {signature.did for signature in self.signatures}

    @property
    def is_fully_signed(self) -> bool:
        """Whether both sites have signed the body."""
        return self.signers == set(self.parties)

    def find_act(self, deed: Deed) -> Act | None:
        """Return the first act with this deed; None if there is none."""
        acts = (act for act in self.acts if act.deed is deed)
        return min(acts, key=lambda act: (act.timestamp, act.initiated_by), default=None)

    def signed(self, key: Signer) -> Self:
        """Return the copy with a site's signature of the body."""
        signature = Signature(
            did=encode_did_key(key.public), signature=_encode_signature(key.sign(self._build_signed_bytes()))
        )
        return self.model_copy(update={"signatures": [*self.signatures, signature]})

    def with_act(self, key: Signer, deed: Deed, now: datetime, reference: str | None = None) -> Self:
        """Return the copy with a site's act."""
        act = Act(deed=deed, timestamp=now, initiated_by=encode_did_key(key.public), reference=reference)
        act.signature = _encode_signature(key.sign(self._build_signed_bytes(act)))
        return self.model_copy(update={"acts": [*self.acts, act]})

    def merge(self, other: Self) -> Self:
        """Return the copy with what only another copy of the same body has."""
        done = self._act_keys
        signatures = [signature for signature in other.signatures if signature.did not in self.signers]
        acts = [act for act in other.acts if (act.deed, act.initiated_by) not in done]
        return self.model_copy(update={"signatures": self.signatures + signatures, "acts": self.acts + acts})

    def has_more_than(self, other: Self) -> bool:
        """Say whether this copy has a signature or an act that the other one lacks."""
        return bool(self.signers - other.signers or self._act_keys - other._act_keys)

    def build_refusal(self, problem: str, reason: str, hint: str = "") -> Refusal:
        """Return the refusal of this copy. Its code is the noun with the fault, such as `contract_forged`."""
        return Refusal(
            f"{self.noun}_{problem}", f"the {self.noun} is {problem}: {reason}", status=409, hint=hint
        )

    def verify_signatures(self) -> None:
        """Raise Refusal unless each signature is that of a party for just these bytes."""
        if len(self.signers) < len(self.signatures) or len(self._act_keys) < len(self.acts):
            raise self.build_refusal("forged", "a site has signed the same thing twice")
        signed = [(entry.did, entry.signature, self._build_signed_bytes(), "it") for entry in self.signatures]
        signed += [
            (act.initiated_by, act.signature, self._build_signed_bytes(act), f"the act `{act.deed}`")
            for act in self.acts
        ]
        for did, signature, covered, what in signed:
            if did not in self.parties:
                raise self.build_refusal("forged", f"{did} has signed {what}, and is no party")
            if not _is_valid_signature(did, covered, signature):
                raise self.build_refusal("forged", f"{did} has not signed {what} as it stands")

    def require_parties(self, sender: str, receiver: str) -> None:
        """Raise Refusal unless the sites that send and receive this copy are its parties."""
        if {sender, receiver} != set(self.parties):
            raise self.build_refusal("replayed", f"it is between {' and '.join(self.parties)}")

    @property
    def _act_keys(self) -> set[tuple[Deed, str]]:
        return {(act.deed, act.initiated_by) for act in self.acts}

    def _build_signed_bytes(self, act: Act | None = None) -> bytes:
        body = f"dms-{self.noun}-".encode() + to_canonical_bytes(self.body)
        return body + to_canonical_bytes(act.model_copy(update={"signature": ""})) if act else body


def _encode_signature(signature: bytes) -> str:
    return base64.b64encode(signature).decode()


def _is_valid_signature(did: str, covered: bytes, signature: str) -> bool:
    try:
        return decode_did_key(did).verify(covered, base64.b64decode(signature, validate=True))
    except InvalidDidError, InvalidKeyError, ValueError:
        return False
