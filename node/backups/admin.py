"""The admin of backups."""

from django.contrib import admin

from capabilities.admin import ReadOnlyAdmin
from node.backups.models import BackupRepository, BackupRun, Snapshot


@admin.register(BackupRepository)
class BackupRepositoryAdmin(ReadOnlyAdmin):
    """The place and the times of backups, without the key."""

    list_display = ["address", "schedule", "time_zone", "backup_at", "proof_at"]
    search_fields = ["address"]
    exclude = ["sealed"]


@admin.register(BackupRun)
class BackupRunAdmin(ReadOnlyAdmin):
    """Backups and proofs."""

    list_display = ["created_at", "kind", "state", "summary", "ended_at"]
    list_filter = ["kind", "state"]
    search_fields = ["summary", "faults"]


@admin.register(Snapshot)
class SnapshotAdmin(ReadOnlyAdmin):
    """Snapshots of the site and of volumes."""

    list_display = ["created_at", "name", "owner", "reason", "size_bytes", "proved_at"]
    list_filter = ["reason"]
    list_select_related = ["owner"]
    search_fields = ["name", "restic_id"]
