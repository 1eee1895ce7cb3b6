"""Behaviors of schedules. Whoever may list and inspect deployments may do that with schedules, too."""

from capabilities.people.naming import require_owner_in_name
from capabilities.rules.refusal import not_found
from deployments.models import Schedule, ScheduleRun
from deployments.rules.sharing import Level
from deployments.schedules import messages, services
from deployments.schedules.draft import build_schedule_draft
from deployments.schedules.entries import ALL_RUNS, serialize_schedule_run, serialize_schedules
from deployments.schedules.selectors import get_schedule, list_schedules
from node.actors.idempotency import recovers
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
    draft = build_schedule_draft(call.invoker, call.node, request, source=call.source, now=call.now)
    schedule = draft.schedule
    if not request.dry_run:
        schedule = services.save_schedule(schedule, call.now, replaces=request.replace)
    return messages.ScheduleSetResponse(
        schedule=_serialize_schedule(call, schedule),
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
    return _serialize_schedule(
        call, services.change_schedule_times(_get_requested_schedule(call, request), request, call.now)
    )


@behavior(
    f"{SCHEDULE}/run",
    request=messages.ScheduleRequest,
    response=messages.RunEntry,
    changes=True,
    audit="run the schedule {ID} now",
)
def schedule_run(call: Call, request: messages.ScheduleRequest) -> messages.RunEntry:
    """Run a schedule now, as its owner. The response is the run, which may also wait or have been refused."""
    return serialize_schedule_run(
        services.run_schedule_now(_get_requested_schedule(call, request), call.invoker, call.now)
    )


@recovers(f"{SCHEDULE}/run")
def _recover_schedule_run(request: messages.ScheduleRequest, work_id: str) -> messages.RunEntry:
    if (run := ScheduleRun.objects.filter(pk=int(work_id)).first()) is None:
        raise not_found("run", work_id)
    return serialize_schedule_run(run)


@behavior(
    f"{SCHEDULE}/pause",
    request=messages.ScheduleRequest,
    response=messages.ScheduleEntry,
    changes=True,
    repeatable=True,
    audit="pause the schedule {ID}",
    share=Level.MANAGE,  # its hours
)
def schedule_pause(call: Call, request: messages.ScheduleRequest) -> messages.ScheduleEntry:
    """Pause a schedule, or the hours of a service. What runs keeps running."""
    return _serialize_schedule(
        call, services.set_schedule_paused(_get_requested_schedule(call, request), call.now, paused=True)
    )


@behavior(
    f"{SCHEDULE}/resume",
    request=messages.ScheduleRequest,
    response=messages.ScheduleEntry,
    changes=True,
    repeatable=True,
    audit="resume the schedule {ID}",
    share=Level.MANAGE,
)
def schedule_resume(call: Call, request: messages.ScheduleRequest) -> messages.ScheduleEntry:
    """Resume a paused schedule at its next due time."""
    return _serialize_schedule(
        call, services.set_schedule_paused(_get_requested_schedule(call, request), call.now, paused=False)
    )


@behavior(
    f"{SCHEDULE}/delete",
    request=messages.ScheduleRequest,
    response=messages.ScheduleDeleteResponse,
    changes=True,
    audit="delete the schedule {ID}",
)
def schedule_delete(call: Call, request: messages.ScheduleRequest) -> messages.ScheduleDeleteResponse:
    """Delete a schedule with its ended runs and their logs. Volumes stay."""
    schedule = _get_requested_schedule(call, request)
    require_owner_in_name(call.invoker, request.id, schedule.owner, schedule.name)
    return messages.ScheduleDeleteResponse(
        name=schedule.name, running=services.delete_schedule(schedule, call.invoker)
    )


@behavior(LIST, request=messages.ScheduleListRequest, response=messages.ScheduleListResponse)
def schedule_list(call: Call, request: messages.ScheduleListRequest) -> messages.ScheduleListResponse:
    """List schedules and the hours of services, each with its next times and its last results."""
    rows = list_schedules(call.invoker)
    page = list(rows[request.offset : request.offset + request.limit])
    return messages.ScheduleListResponse(schedules=serialize_schedules(page, call.now), total=rows.count())


@behavior(
    INFO,
    request=messages.ScheduleRequest,
    response=messages.ScheduleEntry,
    share=Level.SEE,  # its hours
)
def schedule_info(call: Call, request: messages.ScheduleRequest) -> messages.ScheduleEntry:
    """Return a schedule with all its runs that are kept."""
    return serialize_schedules([_get_requested_schedule(call, request)], call.now, runs=ALL_RUNS)[0]


def _get_requested_schedule(call: Call, request: messages.ScheduleRequest) -> Schedule:
    return get_schedule(call.invoker, request.id, call.path)


def _serialize_schedule(call: Call, schedule: Schedule) -> messages.ScheduleEntry:
    return serialize_schedules([schedule], call.now)[0]
