"""Requests and responses about one allocation that another site runs.

To read a log, the original asks for `{AllocName, Stream, ack, offset, max_bytes}` of one stream. Our request has a
cursor instead of the offset: both streams come merged by time, and a cursor stays valid when the provider drops old
lines.
"""

from datetime import datetime
from typing import Any, Literal

from pydantic import Field, field_validator

from capabilities.config.numbers import NUMBERS
from deployments.addresses.rules import HOST_PATTERN
from deployments.allocations.rules.usage import SampleDocument
from deployments.browse.rules import Act, Pausing
from deployments.exec.messages import ExecOptions
from deployments.logs.rules.cursor import Cursor
from deployments.logs.rules.query import PREVIOUS, LogQuery
from node.actors.rules.message import Message
from node.actors.rules.shapes import Shaped


class OfAllocation(Message):
    """An allocation of the ensemble in the path, and the orchestrator's bidding round."""

    epoch: int = Field(alias="Epoch", ge=0, lt=2**31)
    alloc_name: str = Field(
        alias="AllocName",
        max_length=600,
        description="`node.allocation`; with `~ROUND`, the instance of that round.",
    )


class LogPartRequest(OfAllocation):
    """The part of a log after `Cursor`; with `Follow`, the response waits a moment for new lines."""

    cursor: str = Field(
        "", alias="Cursor", max_length=250, description="From the last response; empty: the beginning."
    )
    stream: str = Field("both", alias="Stream", pattern=r"^(both|stdout|stderr)$")
    tail: int | None = Field(None, alias="Tail", ge=0, le=10**9)
    follow: bool = Field(False, alias="Follow")
    since: datetime | None = Field(None, alias="Since")
    until: datetime | None = Field(None, alias="Until")
    attempt: int = Field(
        0, alias="Attempt", ge=PREVIOUS, lt=2**31, description="0: the newest; -1: the one before."
    )
    max_bytes: int = Field(
        NUMBERS.stream_part_text_bytes,
        alias="MaxBytes",
        ge=0,
        description="Maximum number of bytes of text in the response.",
    )
    omit_redraws: bool = Field(
        False, alias="OmitRedraws", description="Leave out overwritten states of progress bars."
    )

    @field_validator("cursor")
    @classmethod
    def _validate_cursor(cls, text: str) -> str:
        Cursor.parse(text)
        return text

    def build_query(self) -> LogQuery:
        """Return the query for the log."""
        return LogQuery(
            stream=self.stream,
            tail=self.tail,
            follow=self.follow,
            since=self.since,
            until=self.until,
            attempt=self.attempt,
            omit_redraws=self.omit_redraws,
        )


class LogPart(Message):
    """A part of a log, the cursor behind it, and whether the log ends there (`EOF`)."""

    data: str = Field(
        alias="Data", description="zlib, base64: time in ns (8 bytes), stream (1), size (4), text."
    )
    cursor: str = Field(alias="Cursor")
    eof: bool = Field(alias="EOF")
    attempts: list[int] = Field(
        default_factory=list,
        alias="Attempts",
        description="Attempts that have a log; only in the first part.",
    )
    waited: bool = Field(
        False, alias="Waited", description="If true, ask again at once; otherwise after a pause."
    )


class UsageRequest(Message):
    """The orchestrator's bidding round, and one allocation or all of them."""

    epoch: int = Field(alias="Epoch", ge=0, lt=2**31)
    alloc_name: str = Field(
        "", alias="AllocName", max_length=600, description="`node.allocation`; empty: all."
    )


class Usage(Message):
    """The newest resource sample of each running allocation, and the provider's time."""

    now: str = Field(alias="Now", description="The provider's time; RFC 3339.")
    samples: list[Shaped[SampleDocument]] = Field(alias="Samples", max_length=10_000)


class Done(Message):
    """The request was accepted; reports tell when it is done."""

    ok: bool = Field(True, alias="OK")


class Health(Message):
    """Whether an allocation is healthy, in the original's fields `OK` and `Error`, and further details."""

    ok: bool = Field(True, alias="OK")
    error: str = Field("", alias="Error")
    status: str = Field(alias="Status")
    health: str = Field(alias="Health", description="healthy, unhealthy, starting, or empty without a check.")
    failures: int = Field(0, alias="Failures", description="Number of failed checks in a row.")
    checked_at: datetime | None = Field(None, alias="CheckedAt")


class HealthRegisterRequest(OfAllocation):
    """An allocation and the health check that the caller expects it to have."""

    ensemble_id: str = Field("", alias="EnsembleID", max_length=64)
    healthcheck: dict[str, Any] = Field(default_factory=dict, alias="HealthCheck")


class RemoteOpenRequest(OfAllocation):
    """A TCP port of a running allocation of the ensemble in the path."""

    port: int = Field(alias="Port", ge=1, le=65_535)
    host: str = Field(
        "", alias="Host", pattern=HOST_PATTERN, description="Connect to this host, from inside the container."
    )


class RemoteExecRequest(ExecOptions):
    """A command for a running allocation of the ensemble in the path."""

    epoch: int = Field(alias="Epoch", ge=0, lt=2**31)
    alloc_name: str = Field(alias="AllocName", max_length=600)
    files: Literal[Act, Pausing] = Field(  # type: ignore[assignment]
        "", alias="Files", description="Run nothing: work on files, or pause it for a backup of its volumes."
    )
