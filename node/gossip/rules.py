"""The record that a site signs about itself, and the choice of sites and records in a round of gossip.

In each round a site sends its own record to a few others, and gets the records of which they have a newer version. The
number of sites that know a change therefore multiplies with each round.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from random import Random
from typing import Final, Self

from pydantic import BaseModel, Field, JsonValue, ValidationError

from capabilities.config.numbers import NUMBERS
from capabilities.key.rules.did import decode_did_key
from capabilities.key.rules.keys import PrivateKey
from capabilities.rules.refusal import Refusal
from node.peers.rules.addresses import AddressRecord
from node.peers.rules.endpoint import ADDRESS_MAX_LENGTH
from node.peers.rules.membership import Membership

_PREFIX: Final = b"dms:site:"


class SignedRecord(BaseModel):
    """A site's record as JSON text, so that its signature also covers the fields of a later release."""

    text: str = Field(max_length=NUMBERS.site_record_max_length)
    signature: str = Field(max_length=512, description="In hex.")


class _RecordContent(BaseModel):
    address: JsonValue
    release: str = Field(max_length=32)
    endpoint: str | None = Field(max_length=ADDRESS_MAX_LENGTH)
    membership: JsonValue


@dataclass(frozen=True, slots=True)
class SiteRecord:
    """The name, addresses and release of a site.

    `endpoint` is the address of its iroh endpoint: empty if that is off, and None while it is down. Only a record with
    a `membership` is passed on, and only within that pool.
    """

    address: AddressRecord
    release: str
    endpoint: str | None
    membership: Membership | None

    @property
    def did(self) -> str:
        """The site."""
        return self.address.did

    @property
    def version(self) -> int:
        """When the site signed the record, in ns since 1970. The newest record wins, and is its last sign of life."""
        return self.address.issued_ns

    def sign(self, key: PrivateKey) -> SignedRecord:
        """Return the record for other sites."""
        content = {
            "address": self.address.document(),
            "release": self.release,
            "endpoint": self.endpoint,
            "membership": self.membership.token.document() if self.membership else None,
        }
        text = _RecordContent.model_validate(content).model_dump_json()
        return SignedRecord(text=text, signature=key.sign(_PREFIX + text.encode()).hex())

    @classmethod
    def parse(cls, signed: SignedRecord, *, now_ns: int) -> Self:
        """Return the record after verifying that its own site has signed it; Refusal says what is wrong with it."""
        # PostgreSQL cannot store such a record, and other members would pass it on forever.
        if "\\u0000" in signed.text:
            raise Refusal("bad_site_record", "the record contains a NUL character")
        try:
            content = _RecordContent.model_validate_json(signed.text)
        except ValidationError as error:
            problem = error.errors()[0]
            place = ".".join(map(str, problem["loc"])) or "its text"
            raise Refusal(
                "bad_site_record", f"the record cannot be used: {place}: {problem['msg']}"
            ) from None
        address = AddressRecord.parse(content.address, now_ns=now_ns)
        if not _has_valid_signature(signed, address.did):
            raise Refusal("bad_site_record", f"the record of {address.did} is not signed by that site")
        membership = None
        if content.membership is not None:
            membership = Membership.parse(content.membership, site_did=address.did, now_ns=now_ns)
        return cls(address, content.release, content.endpoint, membership)


def _has_valid_signature(signed: SignedRecord, did: str) -> bool:
    try:
        return decode_did_key(did).verify(_PREFIX + signed.text.encode(), bytes.fromhex(signed.signature))
    except ValueError:
        return False


def choose_partners[Site](
    reachable: Sequence[Site], unreachable: Sequence[Site], random: Random
) -> list[Site]:
    """Return a few sites that answer, and at least one that does not, so that a split pool joins again."""
    partners = random.sample(reachable, min(len(reachable), NUMBERS.gossip_partners))
    places_left = NUMBERS.gossip_partners + 1 - len(partners)
    return partners + random.sample(unreachable, min(len(unreachable), places_left))


def choose_newer_records(held: Mapping[str, int], known: Mapping[str, int], random: Random) -> list[str]:
    """Return the DIDs whose version in `held` is newer than in `known`, as many as one response may have.

    The order is random, so that a site which asks several others at once gets different records from each.
    """
    newer = [did for did, version in held.items() if version > known.get(did, 0)]
    return random.sample(newer, min(len(newer), NUMBERS.gossip_records_max))
