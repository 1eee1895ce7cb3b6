"""The admin pages of transfers, and of the backups of volumes."""

from django.contrib import admin

from capabilities.admin import ReadOnlyAdmin
from deployments.models import Transfer, VolumeBackup


@admin.register(Transfer)
class TransferAdmin(ReadOnlyAdmin):
    """Copies of volumes, under way and ended."""

    list_display = ["name", "owner", "target", "state", "sent_bytes", "total_bytes", "changed_at", "reason"]
    list_filter = ["state"]
    list_select_related = ["owner", "target"]
    search_fields = ["name"]


@admin.register(VolumeBackup)
class VolumeBackupAdmin(ReadOnlyAdmin):
    """Volumes that are left out of backups, that wait for one, or that have had one."""

    list_display = ["volume", "left_out", "asked_at", "ended_at", "fault"]
    list_filter = ["left_out"]
    list_select_related = ["volume"]
    search_fields = ["volume__name"]
