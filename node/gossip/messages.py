"""The request and the response of one exchange of gossip."""

from typing import Annotated, Final

from pydantic import Field

from capabilities.config.numbers import NUMBERS
from capabilities.token.rules.token_format import TokenDocument
from node.actors.rules.message import Message
from node.actors.rules.shapes import Shaped
from node.gossip.rules import SignedRecord

GOSSIP: Final = "/public/gossip"
GOSSIP_TASK: Final = "workers.tasks.peers.gossip"


class GossipRequest(Message):
    """The sender's own record, and the versions that it has of the other members of that record's pool."""

    record: SignedRecord = Field(alias="Record")
    versions: dict[Annotated[str, Field(max_length=160)], int] = Field(
        default_factory=dict, alias="Versions", max_length=NUMBERS.pool_members_max, description="By DID."
    )


class GossipResponse(Message):
    """The receiver's own record, and the newer records of the other members."""

    records: list[SignedRecord] = Field(alias="Records", max_length=NUMBERS.gossip_records_max + 1)
    membership: Shaped[TokenDocument] | None = Field(
        None,
        alias="Membership",
        description="The sender's current token for the pool, if the receiver has invited it.",
    )
