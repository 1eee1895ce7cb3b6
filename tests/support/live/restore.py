"""Restore a volume from a backup with the real restic."""

from typing import Any

from tests.support.deployments.volume_copies import VolumeSite


def restore_volume(site: VolumeSite, number: int, **asked: Any) -> tuple[str, str]:
    transfer = site.worked(site.ask("restore", Backup=number, **asked)["ID"])
    return transfer.state, transfer.reason
