"""The address of a storage, and the names of the objects in it."""

import re
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from capabilities.rules.refusal import Refusal
from node.backups import rules

HOME: Final = "home"
FORMS: Final = f"write {HOME}, /a/folder or s3:https://HOST/BUCKET"
# The groups of stored files begin with these words.
UPLOADS, DATASETS, DEPLOYMENTS, TEMPLATES = "uploads", "datasets", "deployments", "templates"
# The code of the refusal when the storage is silent, or refuses.
UNAVAILABLE: Final = "storage_unavailable"
UNSAFE: Final = re.compile(rb"[^A-Za-z0-9._/-]")
STEP_MAX: Final = 200


class StorageKind(StrEnum):
    """The kinds of places that hold the site's files."""

    HOME = "home"
    FOLDER = "folder"
    S3 = "s3"


@dataclass(frozen=True, slots=True)
class StorageLocation:
    """Where a storage is. `path` is the folder, or the bucket with its prefix. `moving`: a move there is unfinished."""

    kind: StorageKind = StorageKind.HOME
    path: str = ""
    endpoint: str = ""
    moving: bool = False

    @property
    def address(self) -> str:
        """The place as people write it."""
        return f"s3:{self.endpoint}/{self.path}" if self.kind is StorageKind.S3 else self.path or HOME


def parse_storage_address(text: str) -> StorageLocation:
    """Return the place of an address. Raises Refusal, which does not quote it: it might hold a password."""
    if text == HOME:
        return StorageLocation()
    try:
        address = rules.parse_repository_address(text)
    except Refusal:
        address = None
    if address and address.kind is rules.RepositoryKind.FOLDER:
        return StorageLocation(StorageKind.FOLDER, address.path)
    if address and address.kind is rules.RepositoryKind.S3:
        path = address.path.rstrip("/")
        host = f"[{address.host}]" if ":" in address.host else address.host
        scheme = "http" if text.startswith("s3:http://") else "https"
        if not {"", ".", ".."} & set(path.split("/")):
            return StorageLocation(
                StorageKind.S3, path, f"{scheme}://{host}" + (f":{address.port}" if address.port else "")
            )
    raise rules.build_backup_setting_refusal("address", "this is not the address of a storage", FORMS)


def build_object_key(group: str, name: str, token: str) -> str:
    """Return the name of an object. Each write has its own `token`, so that a late deletion never hits a newer one."""
    plain = UNSAFE.sub(b"_", f"{group}/{name}".encode()).decode()
    return "/".join(step[:STEP_MAX] for step in plain.split("/")) + f".{token}"
