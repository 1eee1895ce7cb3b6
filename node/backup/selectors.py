"""Reads the site's repository and its runs."""

from __future__ import annotations

import json
from typing import Final

from capabilities.key.custody import unseal_secret
from capabilities.rules.refusal import Refusal
from node.backup.models import BackupRepository
from node.backup.rules.location import Location

PURPOSE: Final = b"backup repository"


def repository() -> BackupRepository | None:
    """Return the site's repository; None until an operator has set up backups."""
    return BackupRepository.objects.order_by("pk").first()


def repository_get() -> BackupRepository:
    """Return the site's repository. Raises Refusal if there is none."""
    if row := repository():
        return row
    hint = "an administrator chooses the place for them"
    raise Refusal("no_repository", "this site has no backups set up", status=409, hint=hint)


def location_of(row: BackupRepository) -> Location:
    """Return the repository with its key and credentials. Only the host node can."""
    return Location(**json.loads(unseal_secret(bytes(row.sealed), PURPOSE)))
