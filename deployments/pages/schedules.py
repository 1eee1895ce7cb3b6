"""The lines of schedules in the list of deployments."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from django.db.models import Q
from django.utils import timezone

from capabilities.models import Identity
from deployments.lifecycle.schedule.entries import entries_of
from deployments.lifecycle.schedule.messages import ScheduleEntry
from deployments.lifecycle.schedule.selectors import schedules_listed_for
from node.pages.storage_lists import SEARCH_MAX

LINES_MAX: Final = 10


def schedule_lines(identity: Identity, asked: Mapping[str, str]) -> tuple[list[ScheduleEntry], bool]:
    """Return the newest schedules for the first page of the list, and whether there are more."""
    if asked.get("status") or asked.get("site") == "jobs" or asked.get("page", "1") != "1":
        return [], False
    search, owner = (asked.get(key, "").strip()[:SEARCH_MAX] for key in ("q", "owner"))
    rows = schedules_listed_for(identity).filter(service=None, name__icontains=search)
    if owner:
        rows = rows.filter(Q(owner__name__icontains=owner) | Q(owner__did=owner))
    found = list(rows.order_by("-created_at")[: LINES_MAX + 1])
    return entries_of(found[:LINES_MAX], timezone.now()), len(found) > LINES_MAX
