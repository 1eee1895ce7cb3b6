"""Notices in the admin."""

from __future__ import annotations

from django.contrib import admin

from capabilities.admin import ReadOnlyAdmin
from node.notice.models import Notice


@admin.register(Notice)
class NoticeAdmin(ReadOnlyAdmin):
    """The notices of all people."""

    list_display = ["title", "kind", "to", "created_at", "read_at"]
    list_select_related = ["to"]
    search_fields = ["title", "to__name"]
