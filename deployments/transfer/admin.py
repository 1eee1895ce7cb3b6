"""The admin page of transfers."""

from __future__ import annotations

from django.contrib import admin

from capabilities.admin import ReadOnlyAdmin
from deployments.models import Transfer


@admin.register(Transfer)
class TransferAdmin(ReadOnlyAdmin):
    """Copies of volumes, under way and ended."""

    list_display = ["name", "owner", "target", "state", "sent_bytes", "total_bytes", "changed_at", "reason"]
    list_filter = ["state"]
    list_select_related = ["owner", "target"]
    search_fields = ["name"]
