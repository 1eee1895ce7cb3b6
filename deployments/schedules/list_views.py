"""The lines of schedules in the list of deployments."""

from collections.abc import Mapping
from typing import Final

from django.db.models import Q
from django.utils import timezone

from capabilities.models import Identity
from deployments.schedules.entries import serialize_schedules
from deployments.schedules.messages import ScheduleEntry
from deployments.schedules.selectors import list_schedules
from node.pages.storage_lists import SEARCH_MAX

LINES_MAX: Final = 10


def list_schedule_lines(identity: Identity, query: Mapping[str, str]) -> tuple[list[ScheduleEntry], bool]:
    """Return the newest schedules for the first page of the list, and whether there are more."""
    if query.get("status") or query.get("site") == "jobs" or query.get("page", "1") != "1":
        return [], False
    search, owner = (query.get(key, "").strip()[:SEARCH_MAX] for key in ("q", "owner"))
    rows = list_schedules(identity).filter(service=None, name__icontains=search)
    if owner:
        rows = rows.filter(Q(owner__name__icontains=owner) | Q(owner__did=owner))
    schedules = list(rows.order_by("-created_at")[: LINES_MAX + 1])
    return serialize_schedules(schedules[:LINES_MAX], timezone.now()), len(schedules) > LINES_MAX
