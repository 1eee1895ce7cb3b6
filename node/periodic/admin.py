"""The admin of periodic tasks. Nobody adds or changes one here: that would let them run any task."""

from typing import Any

from django.contrib import admin
from django.db.models import F
from django.http import HttpRequest, HttpResponse
from django.utils import timezone

from capabilities.admin import ReadOnlyAdmin
from capabilities.config.numbers import NUMBERS
from node.models import PeriodicTask
from node.pages.rules.formats import format_time_span
from node.periodic.lease import read_beat_lease_holder


@admin.register(PeriodicTask)
class PeriodicTaskAdmin(ReadOnlyAdmin):
    """Beat's schedule with the last run of each task, and the beat that sends them."""

    change_list_template = "admin/periodic_tasks.html"
    list_display = ["name", "runs_for", "every", "last_run", "error", "task"]
    list_filter = [("node", admin.RelatedOnlyFieldListFilter)]
    list_select_related = ["node"]
    list_per_page = 100
    fields = ["runs_for", "task", "queue", "every", "last_run_at", "error"]
    search_fields = ["name", "task"]
    ordering = [F("node__name").asc(nulls_first=True), "name"]

    def changelist_view(self, request: HttpRequest, extra_context: Any = None) -> HttpResponse:
        """Show the list below a line about beat."""
        return super().changelist_view(
            request,
            {
                "beat": read_beat_lease_holder(),
                "noted": format_time_span(NUMBERS.periodic_noted_s),
                "rest_factor": NUMBERS.sweep_rest_factor,
            },
        )

    @admin.display(description="for", ordering="node__name")
    def runs_for(self, row: PeriodicTask) -> str:
        """Return the name of the task's node, or say that it is the site's."""
        return row.node.name if row.node else "the site"

    @admin.display(ordering="interval_s")
    def every(self, row: PeriodicTask) -> str | None:
        """Return the interval; an entry of a calendar has none."""
        return None if row.interval_s is None else format_time_span(row.interval_s)

    @admin.display(ordering="last_run_at")
    def last_run(self, row: PeriodicTask) -> str:
        """Return how long ago the task last ended."""
        if row.last_run_at is None:
            return "never"
        return f"{format_time_span((timezone.now() - row.last_run_at).total_seconds())} ago"
