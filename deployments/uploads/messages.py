"""Requests and responses about files that travel in chunks. A chunk has at most 512 KiB, a message at most 1 MiB."""

import base64
from collections.abc import Sequence
from typing import Annotated, Final, Literal, Self

from pydantic import Field, StringConstraints

from capabilities.rules.refusal import Refusal
from deployments.formats.bundle import CHUNKS_PER_REQUEST_MAX
from deployments.formats.entries import DIGEST, PATH_MAX
from deployments.formats.repository import ADDRESS_MAX
from deployments.remote.allocation_messages import OfAllocation
from deployments.results.rules.descriptions import (
    AttemptResults,
    OmissionDocument,
    dump_omissions,
    parse_omissions,
)
from node.actors.rules.message import Message
from node.actors.rules.shapes import Shaped

TEXTS_MAX: Final = 1_000
Digest = Annotated[str, StringConstraints(pattern=f"^{DIGEST.pattern}$")]
Place = Annotated[str, StringConstraints(pattern=r"^/[^\x00]*$", max_length=PATH_MAX)]


class PartNames(Message):
    """Chunks of files, by their BLAKE3 hashes."""

    chunks: list[Digest] = Field(alias="Parts", max_length=CHUNKS_PER_REQUEST_MAX)


class MissingParts(Message):
    """Those chunks that this site does not have."""

    missing: list[str] = Field(alias="Missing")


class Parts(Message):
    """The content of chunks, each in base64."""

    chunks: list[str] = Field(alias="Parts", max_length=CHUNKS_PER_REQUEST_MAX)
    ticket: str | None = Field(None, alias="Ticket", description="Opens `/ws/site/download/` for a minute.")


class AddParts(Message):
    """The content of chunks, each in base64.

    A body of type `application/octet-stream` has the chunks as they are, each after its length in four bytes.
    """

    chunks: list[str | bytes] = Field(alias="Parts", max_length=CHUNKS_PER_REQUEST_MAX)

    def content(self) -> list[bytes]:
        """Return the chunks; raise Refusal if one is not base64."""
        try:
            return [
                chunk if isinstance(chunk, bytes) else base64.b64decode(chunk, validate=True)
                for chunk in self.chunks
            ]
        except ValueError:
            raise Refusal("invalid_request", "Parts: an item is not base64") from None


class Stored(Message):
    """The names of the stored chunks, in the order of the request."""

    chunks: list[str] = Field(alias="Parts")


class BundleRequest(Message):
    """An uploaded file or folder, by its digest."""

    bundle: Digest = Field(alias="Bundle")


class BundleResponse(Message):
    """An upload that the site has: whether it is a file or a folder, its number of entries, and its size."""

    bundle: str = Field(alias="Bundle")
    type: str = Field(alias="Type")
    entries: int = Field(alias="Entries")
    size: int = Field(alias="Bytes")


class RepositoryRequest(Message):
    """The address of a Git repository. A private one needs the caller's secret `git.HOST`."""

    address: str = Field(
        alias="Address",
        max_length=ADDRESS_MAX,
        description="https://HOST/PATH.git#BRANCH:FOLDER; BRANCH can also be a tag or a commit.",
    )
    dockerfile: str | None = Field(
        None,
        alias="Dockerfile",
        max_length=PATH_MAX,
        description="For a build: leave out what the ignore files for this Dockerfile name; empty for an inline one.",
    )
    include: list[Annotated[str, Field(max_length=PATH_MAX)]] | None = Field(
        None,
        alias="Include",
        max_length=100,
        description="For an upload: leave out credentials and what the ignore files name, except these paths. "
        "Without this field, nothing is left out.",
    )


class RepositoryResponse(BundleResponse):
    """The files of the repository, which ensembles can use like uploaded ones."""

    commit: str = Field(alias="Commit")
    left_out: list[str] = Field(
        default_factory=list, alias="LeftOut", description="Files that cannot travel, such as submodules."
    )


class JobPartsRequest(PartNames):
    """Chunks of a bundle that the ensemble in the path uses, and the orchestrator's bidding round."""

    epoch: int = Field(alias="Epoch", ge=0, lt=2**31)
    bundle: Digest = Field(alias="Bundle")
    stream: bool = Field(False, alias="Stream", description="Return a ticket instead of chunks. Since 0.5.")


class ResultsResponse(Message):
    """The version that an ended allocation has left. Without `Bundle`, no files are stored."""

    bundle: Digest | None = Field(None, alias="Bundle")
    places: list[Place | Literal[""]] = Field(
        [],
        alias="Places",
        max_length=TEXTS_MAX,
        description="The absolute path of each in the ensemble; empty if there was nothing.",
    )
    left_out: list[str] = Field([], alias="LeftOut", description="The missing files, in sentences.")
    omissions: list[Shaped[OmissionDocument]] = Field(
        [], alias="Omissions", description="The kind and the path for each sentence of `LeftOut`."
    )
    awaited: bool = Field(False, alias="Awaited", description="The site does not have it yet: ask later.")
    chunks: list[str] = Field(
        [], alias="Parts", description="The first chunks in base64. Small results need no further request."
    )

    @classmethod
    def from_record(cls, left: AttemptResults, digest: str, chunks: Sequence[str] = ()) -> Self:
        """Return the response for a version."""
        return cls(
            bundle=digest or None,
            places=list(left.places),
            left_out=list(left.left_out),
            omissions=dump_omissions(left.omissions),
            chunks=list(chunks),
        )

    def to_record(self) -> AttemptResults:
        """Return what another site says about its version, within bounds."""
        left_out = [text[:PATH_MAX] for text in self.left_out[:TEXTS_MAX]]
        return AttemptResults(places=tuple(self.places), omissions=parse_omissions(left_out, self.omissions))


class ReleaseRequest(Message):
    """The results that a job's site no longer needs from the site that ran it. Since 0.7."""

    bundles: list[Digest] = Field(
        [], alias="Bundles", max_length=TEXTS_MAX, description="The versions that have arrived whole."
    )
    is_deleted: bool = Field(
        False, alias="Deleted", description="The deployment is deleted, with all its results."
    )


class ReleaseResponse(Message):
    """`OK` means that the files are freed in the background, unless the job may still continue with them."""

    ok: bool = Field(True, alias="OK")


class OfAttempt(OfAllocation):
    """An attempt of an allocation."""

    attempt: int = Field(alias="Attempt", ge=0, lt=2**31)


class SnapshotRequest(OfAttempt):
    """A snapshot of the results of a running attempt. Since 0.6."""

    round_id: str = Field(
        alias="Round",
        pattern=r"^[0-9a-f]{1,64}$",
        description="A new value begins a new snapshot, and the same value asks for it again.",
    )


class SnapshotResponse(Message):
    """A snapshot. Without `Bundle`, `Awaited` and `Problem`, there is nothing to copy at the moment."""

    awaited: bool = Field(False, alias="Awaited", description="It is being taken: ask again.")
    bundle: Digest | None = Field(None, alias="Bundle")
    places: list[Place] = Field(
        [], alias="Places", description="The absolute path of each path of the results in the ensemble."
    )
    problem: str = Field("", alias="Problem", description="Why the results do not fit into a snapshot.")


class SnapshotPartsRequest(OfAttempt, PartNames):
    """Chunks of a stored version of results, or of the newest snapshot of an attempt."""

    bundle: Digest = Field(alias="Bundle")
    stream: bool = Field(False, alias="Stream", description="Return a ticket instead of chunks.")
