"""The events about backups of volumes, and about the recovery from them after the loss of a machine."""

from datetime import datetime

from capabilities.rules.statements import Statement, statement
from deployments.rules.recovery_stages import describe_backup_age, format_recovery_time
from deployments.statements.groups import format_group_names


@statement("paused_for_backup", "{service} was paused for a backup for {duration_s:.1f} s")
class PausedForBackup(Statement):
    """A service stood still while a backup read its last changes."""

    service: str
    duration_s: float


@statement("backup_without_dump", "a backup has got no dump: {error}")
class BackupWithoutDump(Statement):
    """The backup command of a sleeping deployment could not run."""

    error: str


@statement("volume_restoring")
class VolumeRestoring(Statement):
    """The restore of a lost volume has begun."""

    volume: str
    machine: str
    backup_at: datetime
    started_at: datetime

    def describe(self) -> str:
        backup = describe_backup_age(self.backup_at, self.started_at)
        return f"restoring the volume {self.volume} on {self.machine} from {backup}"


@statement("volume_restored")
class VolumeRestored(Statement):
    """A restored volume takes the place of the one on `lost_machine`. A deleted backup has no `backup_at`."""

    volume: str
    machine: str
    lost_machine: str
    kept_as: str
    backup_at: datetime | None
    restored_at: datetime
    lacks_dump: bool

    def describe(self) -> str:
        backup = describe_backup_age(self.backup_at, self.restored_at)
        incomplete = " and incomplete" if self.lacks_dump else ""
        return (
            f"the volume {self.volume} is back on {self.machine} from {backup}{incomplete}; "
            f"the one on {self.lost_machine} is kept as {self.kept_as}"
        )


@statement(
    "volume_recreated",
    "the volume {volume} begins empty on {machine}, because its service leaves it out of backups; the one "
    "on {lost_machine} is kept as {kept_as}",
)
class VolumeRecreated(Statement):
    """An empty volume takes the place of the one on `lost_machine`, which has no backups."""

    volume: str
    machine: str
    lost_machine: str
    kept_as: str


@statement("recovery_blocked")
class RecoveryBlocked(Statement):
    """A group cannot continue from its backups, and waits for its lost machine."""

    group: str
    machine: str
    cause: Statement

    def describe(self) -> str:
        return f"{format_group_names([self.group])} waits for {self.machine}, which has its volumes: {self.cause}"


@statement(
    "volumes_on_other_site", "a backup takes the place of a volume only if that is on a machine of this site"
)
class VolumesOnOtherSite(Statement):
    """The lost machine belongs to another site."""


@statement("volumes_used_by_service", "{service} may still use them there")
class VolumesUsedByService(Statement):
    """A service of the same deployment may still run on the lost machine."""

    service: str


@statement("volumes_used_by_deployment")
class VolumesUsedByDeployment(Statement):
    """Another deployment may still run on the lost machine. It has no name here, since readers may not see it."""

    deployment_id: str

    def describe(self) -> str:
        return f"the deployment {self.deployment_id[:8]} may still use them there"


@statement("volume_restored_for_other", "the volume {volume} is being restored for other work")
class VolumeRestoredForOther(Statement):
    """Another group recovers with the same volume."""

    volume: str


@statement("volume_without_backup", "the volume {volume} has no backup")
class VolumeWithoutBackup(Statement):
    """A lost volume has never been backed up."""

    volume: str


@statement("site_without_backups", "this site has no backups set up")
class SiteWithoutBackups(Statement):
    """The site has no repository for backups."""


@statement("volume_restore_failed")
class VolumeRestoreFailed(Statement):
    """A restore has not brought its volume back. Without a `cause`, it was cancelled or its copy was deleted."""

    volume: str
    cause: Statement | None
    is_deleted: bool = False
    retry_at: datetime | None = None

    def describe(self) -> str:
        cause = "its copy was deleted" if self.is_deleted else self.cause or "it was cancelled"
        retry = f"; the next try is at {format_recovery_time(self.retry_at)}" if self.retry_at else ""
        return f"the restore of the volume {self.volume} has failed: {cause}{retry}"
