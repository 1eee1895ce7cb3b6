"""The record that a site signs about itself, and that others pass on unchanged."""

from dataclasses import dataclass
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
