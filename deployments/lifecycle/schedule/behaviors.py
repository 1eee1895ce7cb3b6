"""Behaviors of schedules. Whoever may list and inspect deployments may do that with schedules, too."""

from __future__ import annotations

from deployments.lifecycle.schedule import messages, services
from deployments.lifecycle.schedule.draft import draft_of
from deployments.lifecycle.schedule.entries import ALL_RUNS, entries_of, run_entry
from deployments.lifecycle.schedule.selectors import schedule_get, schedules_listed_for
from deployments.models import Schedule
from deployments.rules.sharing import Level
from node.actors.registry import Call, behavior

SCHEDULE = "/dms/node/deployment/schedule"
LIST = "/dms/node/deployment/list/schedules"
INFO = "/dms/node/deployment/info/schedule"


@behavior(
    f"{SCHEDULE}/set",
    request=messages.ScheduleSetRequest,
    response=messages.ScheduleSetResponse,
    changes=True,
    audit="set a schedule[ called {Name}]",
)
def schedule_set(call: Call, request: messages.ScheduleSetRequest) -> messages.ScheduleSetResponse:
    """Deploy an ensemble at certain times. Each run has your rights, quota and price limit of that moment."""
    draft = draft_of(call.invoker, call.node, request, source=call.source, now=call.now)
    schedule = draft.schedule
    if not request.dry_run:
        schedule = services.schedule_store(schedule, call.now, replaces=request.replace)
    return messages.ScheduleSetResponse(
        schedule=_entry(call, schedule),
        created=draft.difference is None,
        difference=draft.difference,
        warnings=draft.warnings,
    )


@behavior(
    f"{SCHEDULE}/change",
    request=messages.ScheduleChangeRequest,
    response=messages.ScheduleEntry,
    changes=True,
    audit="change the times of the schedule {ID}",
)
def schedule_change(call: Call, request: messages.ScheduleChangeRequest) -> messages.ScheduleEntry:
    """Give a schedule other times, or another rule for a run that is late or meets the last one."""
    return _entry(call, services.schedule_change(_get(call, request), request, call.now))


@behavior(
    f"{SCHEDULE}/run",
    request=messages.ScheduleRequest,
    response=messages.RunEntry,
    changes=True,
    audit="run the schedule {ID} now",
)
def schedule_run(call: Call, request: messages.ScheduleRequest) -> messages.RunEntry:
    """Run a schedule now, as its owner. The answer is the run, which may also wait or have been refused."""
    return run_entry(services.schedule_run(_get(call, request), call.invoker, call.now))


@behavior(
    f"{SCHEDULE}/pause",
    request=messages.ScheduleRequest,
    response=messages.ScheduleEntry,
    changes=True,
    audit="pause the schedule {ID}",
    share=Level.MANAGE,  # its hours
)
def schedule_pause(call: Call, request: messages.ScheduleRequest) -> messages.ScheduleEntry:
    """Pause a schedule, or the hours of a service. What runs keeps running."""
    return _entry(call, services.schedule_pause(_get(call, request), call.now, paused=True))


@behavior(
    f"{SCHEDULE}/resume",
    request=messages.ScheduleRequest,
    response=messages.ScheduleEntry,
    changes=True,
    audit="resume the schedule {ID}",
    share=Level.MANAGE,
)
def schedule_resume(call: Call, request: messages.ScheduleRequest) -> messages.ScheduleEntry:
    """Let a paused schedule go on with its next time."""
    return _entry(call, services.schedule_pause(_get(call, request), call.now, paused=False))


@behavior(
    f"{SCHEDULE}/delete",
    request=messages.ScheduleRequest,
    response=messages.ScheduleDeleteResponse,
    changes=True,
    audit="delete the schedule {ID}",
)
def schedule_delete(call: Call, request: messages.ScheduleRequest) -> messages.ScheduleDeleteResponse:
    """Delete a schedule with its ended runs and their logs. Volumes stay."""
    schedule = _get(call, request)
    return messages.ScheduleDeleteResponse(
        name=schedule.name, running=services.schedule_delete(schedule, call.invoker)
    )


@behavior(LIST, request=messages.ScheduleListRequest, response=messages.ScheduleListResponse)
def schedule_list(call: Call, request: messages.ScheduleListRequest) -> messages.ScheduleListResponse:
    """List schedules and the hours of services, each with its next times and its last results."""
    rows = schedules_listed_for(call.invoker)
    page = list(rows[request.offset : request.offset + request.limit])
    return messages.ScheduleListResponse(schedules=entries_of(page, call.now), total=rows.count())


@behavior(
    INFO,
    request=messages.ScheduleRequest,
    response=messages.ScheduleEntry,
    share=Level.SEE,  # its hours
)
def schedule_info(call: Call, request: messages.ScheduleRequest) -> messages.ScheduleEntry:
    """Return a schedule with all its runs that are kept."""
    return entries_of([_get(call, request)], call.now, runs=ALL_RUNS)[0]


def _get(call: Call, request: messages.ScheduleRequest) -> Schedule:
    return schedule_get(call.invoker, request.id, call.path)


def _entry(call: Call, schedule: Schedule) -> messages.ScheduleEntry:
    return entries_of([schedule], call.now)[0]
