"""The admin page of what waits for what."""

from django.contrib import admin

from capabilities.admin import ReadOnlyAdmin
from deployments.models import Wait


@admin.register(Wait)
class WaitAdmin(ReadOnlyAdmin):
    """Each deployment or array that waits, or has waited, with its predecessor."""

    list_display = ["name", "deployment", "array", "any_end", "path", "met"]
    list_filter = ["met"]
    list_select_related = ["deployment", "array"]
    search_fields = ["name", "^after"]
