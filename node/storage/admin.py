"""The admin of the site's storage."""

from django.contrib import admin

from capabilities.admin import ReadOnlyAdmin
from node.storage.models import SiteStorage, StoredFile


@admin.register(SiteStorage)
class SiteStorageAdmin(ReadOnlyAdmin):
    """The storages, without their credentials."""

    list_display = ["address", "current", "filled", "progress", "fault"]
    search_fields = ["address"]
    exclude = ["sealed"]


@admin.register(StoredFile)
class StoredFileAdmin(ReadOnlyAdmin):
    """The objects in them."""

    list_display = ["group", "name", "state", "size_bytes", "used_at"]
    list_filter = ["state"]
    search_fields = ["group", "name"]
