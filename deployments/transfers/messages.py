"""Requests and responses of the behaviors that copy volumes."""

from typing import Any

from pydantic import Field

from deployments.messages import REASON_CODE_HELP, REASON_FIELDS_HELP
from deployments.rules.states import TransferState
from deployments.volumes.messages import NAME_PATTERN, VolumeInfoRequest
from node.actors.rules.message import Message


class VolumeCopyRequest(VolumeInfoRequest):
    """The volume to copy, and the node or the name of its copy, or both."""

    to: str = Field(
        "",
        alias="To",
        max_length=160,
        description="A node of any site, or another site; empty: its own node.",
    )
    new_name: str | None = Field(None, alias="As", pattern=NAME_PATTERN, description="The name of the copy.")
    replace: bool = Field(
        False, alias="Replace", description="The finished copy replaces a volume of its name there."
    )


class CopyItem(Message):
    """The copying of a volume, and how far it is."""

    id: int = Field(alias="ID")
    source: str = Field(alias="Source", description="Name of the volume; empty once it is deleted.")
    source_node: str = Field(alias="SourceNode")
    name: str = Field(alias="Name", description="Name of the copy.")
    node: str = Field(alias="Node")
    peer: str = Field(alias="Peer", description="Peer id of that node, for `peer` in an ensemble.")
    moves: bool = Field(alias="Moves", description="It belongs to the move of a deployment.")
    restores: bool = Field(False, alias="Restores", description="Its source is a backup.")
    path: str = Field("", alias="File", description="The path of the one file that it restores.")
    state: TransferState = Field(alias="State")
    reason: str = Field(alias="Reason", description="Why it waits, or has failed.")
    reason_code: str | None = Field(None, alias="ReasonCode", description=REASON_CODE_HELP)
    reason_fields: dict[str, Any] | None = Field(None, alias="ReasonFields", description=REASON_FIELDS_HELP)
    left_out: str = Field(alias="LeftOut", description="The entries that the copy does not have.")
    total_bytes: int = Field(alias="TotalBytes")
    sent_bytes: int = Field(alias="SentBytes", description="The content that all passes have sent.")
    final_bytes: int = Field(alias="FinalBytes", description="All that has travelled in the last pass.")
    created_at: str = Field(alias="CreatedAt")


class CopyListRequest(Message):
    """The copies to list."""

    id: int | None = Field(None, alias="ID", ge=1, lt=2**63, description="Only the one with this number.")
    offset: int = Field(0, alias="Offset", ge=0, lt=2**31)
    limit: int = Field(100, alias="Limit", ge=1, le=1_000)


class CopyListResponse(Message):
    """Copies, the newest first, with the number of all."""

    copies: list[CopyItem] = Field(alias="Copies")
    total: int = Field(alias="Total")


class CopyCancelRequest(Message):
    """The copy to cancel."""

    id: int = Field(alias="ID", ge=1, lt=2**63)
