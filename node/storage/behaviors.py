"""Behaviors of the site's storage.

Their paths are not below /dms/node, because operators may hold all of that path, and whoever chooses the storage can
read everybody's files.
"""

from django.db.models import Count, Sum
from pydantic import Field

from node.actors.registry import Call, behavior
from node.actors.rules.message import Empty, Message
from node.storage.models import SiteStorage
from node.storage.selectors import list_stored_files, load_storage_location
from node.storage.services import configure_site_storage


class StorageRequest(Message):
    """The place for the site's files. The name of the secret field keeps it out of the audit log."""

    address: str = Field(alias="Address", description="home, /a/folder or s3:https://HOST/BUCKET.")
    access_key: str = Field("", alias="AccessKey", max_length=500, description="For S3.")
    secret_key: str = Field("", alias="SecretKey", max_length=500, description="For S3.")
    region: str = Field("", alias="Region", max_length=100, description="For S3, if it needs one.")
    abandon: bool = Field(
        False, alias="Abandon", description="Forget earlier storages, and lose the files that only they have."
    )


class StorageResponse(Message):
    """The place of the site's files, and the state of a move there."""

    address: str = Field(alias="Address")
    kind: str = Field(alias="Kind", description="home, folder or s3.")
    files: int = Field(alias="Files", description="The objects there; 0 for the home.")
    size_bytes: int = Field(alias="Bytes")
    moving: bool = Field(alias="Moving", description="Some files are not there yet.")
    leaving: list[str] = Field(alias="Leaving", description="Earlier storages that the site still needs.")
    progress: str = Field(alias="Progress", description="The present step of the move.")
    fault: str = Field(alias="Fault", description="Why the last try failed. The site tries again by itself.")


def _build_storage_response() -> StorageResponse:
    place, rows = load_storage_location(), list(SiteStorage.objects.order_by("pk"))
    held = (
        list_stored_files().filter(storage__current=True).aggregate(files=Count("pk"), size=Sum("size_bytes"))
    )
    return StorageResponse(
        address=place.address,
        kind=place.kind,
        files=held["files"],
        size_bytes=held["size"] or 0,
        moving=place.moving,
        leaving=[row.address for row in rows if not row.current],
        progress=max((row.progress for row in rows if place.moving), default=""),
        fault=max((row.fault for row in rows), default=""),
    )


@behavior("/dms/storage/status", request=Empty, response=StorageResponse)
def storage_status(call: Call, request: Empty) -> StorageResponse:
    """Return where the site keeps uploads, datasets, results, logs and templates."""
    return _build_storage_response()


@behavior(
    "/dms/storage/move",
    request=StorageRequest,
    response=StorageResponse,
    changes=True,
    audit="move the site's files to another storage",
)
def storage_move(call: Call, request: StorageRequest) -> StorageResponse:
    """Begin to move the site's files to a folder, to S3 or back to the home; or change the keys of S3."""
    configure_site_storage(
        request.address,
        access_key=request.access_key,
        secret_key=request.secret_key,
        region=request.region,
        abandon=request.abandon,
    )
    return _build_storage_response()
