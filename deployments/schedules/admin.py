"""The admin pages of schedules and their runs. People change them on the page Schedules."""

from django.contrib import admin

from capabilities.admin import ReadOnlyAdmin
from deployments.models import Schedule, ScheduleRun


@admin.register(Schedule)
class ScheduleAdmin(ReadOnlyAdmin):
    """Schedules, and the hours of services."""

    list_display = ["name", "owner", "when", "time_zone", "paused", "next_at"]
    list_filter = ["paused"]
    list_select_related = ["owner"]
    search_fields = ["name"]


@admin.register(ScheduleRun)
class ScheduleRunAdmin(ReadOnlyAdmin):
    """The results of due times."""

    list_display = ["schedule", "due_at", "state", "deployment", "asked_by"]
    list_filter = ["state"]
    list_select_related = ["schedule", "deployment"]
