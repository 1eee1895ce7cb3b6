"""The places from which `restore` takes a site: a file, or a repository. Both are read before Django is set up."""

import sys
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import IO, Protocol

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.formats.bundle import DATASETS_VOLUME
from dmsweb.backup import archive
from dmsweb.backup.archive import BackupManifest
from dmsweb.home import Home
from node.backups.rules import ListedSnapshot, RepositoryLocation, select_site_snapshot
from workers.backups.restic import Restic
lazy from dmsweb.backup import recovery


class BackupSource(Protocol):
    """A backup of a site."""

    def unpack(self, staged: Path) -> BackupManifest:
        """Check the site's files, write them below `staged`, and return their manifest."""

    def complete(self, home: Home, manifest: BackupManifest, progress: Callable[[str], None]) -> None:
        """Add what needs the site's rows, which are loaded by now, and note it in the manifest."""


@dataclass(frozen=True, slots=True)
class FileBackupSource:
    """A file that `dms site backup` wrote; None is the standard input."""

    path: Path | None

    def unpack(self, staged: Path) -> BackupManifest:
        """Extract the archive."""
        if self.path is None:
            return archive.read_backup_archive(sys.stdin.buffer, staged)
        try:
            file: IO[bytes] = self.path.open("rb")
        except OSError as error:
            hint = f"give a file that {DMS} site backup wrote, or the address of a repository"
            raise Refusal("not_found", f"{self.path}: {error.strerror}", status=404, hint=hint) from None
        with file:
            return archive.read_backup_archive(file, staged)

    def complete(self, home: Home, manifest: BackupManifest, progress: Callable[[str], None]) -> None:
        """Let the jobs continue whose containers are gone. The site adopts the others, and a file has no volumes."""
        recovery.mark_vanished_jobs_ended()


@dataclass(slots=True)
class RepositoryBackupSource:
    """The site's snapshot in a repository: the one whose id begins with `wanted`, or the newest."""

    location: RepositoryLocation
    wanted: str = ""
    with_volumes: bool = True
    _opened: tuple[Restic, list[ListedSnapshot], ListedSnapshot] = field(init=False)

    def unpack(self, staged: Path) -> BackupManifest:
        """Restore the snapshot. Nothing is written to the repository."""
        folder = staged / "work" / "backups"
        restic = Restic(self.location, folder / "restic", locks=False)
        restic.identity()
        stored_snapshots = restic.list_snapshots()
        chosen = select_site_snapshot(stored_snapshots, self.wanted)
        self._opened = (restic, stored_snapshots, chosen)
        restic.restore(chosen.id, folder)
        manifest = archive.read_backup_folder(folder / archive.TOP, staged)
        top = folder.resolve() / archive.DATASETS_TOP
        for store in top.glob(f"*/{DATASETS_VOLUME}"):
            if store.resolve() == store:
                target = staged / "work" / "volumes" / store.relative_to(top)
                target.parent.mkdir(parents=True, exist_ok=True)
                store.rename(target)
        return manifest | {"snapshot": chosen.id}

    def complete(self, home: Home, manifest: BackupManifest, progress: Callable[[str], None]) -> None:
        """Restore the volumes of the host node, and let its workloads start again."""
        restic, stored_snapshots, chosen = self._opened
        recovery.adopt_backup_repository(restic, stored_snapshots, chosen)
        recovery.mark_host_workloads_ended()
        snapshots = recovery.choose_volume_snapshots(stored_snapshots, chosen) if self.with_volumes else {}
        manifest["volumes"] = recovery.restore_host_volumes(restic, home, snapshots, progress)
