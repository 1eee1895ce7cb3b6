"""Behaviors of schedules, and the checks of a request for one before its first run."""

from dataclasses import dataclass, replace
from datetime import datetime

from capabilities.models import Identity
from capabilities.people.naming import require_owner_in_name
from capabilities.rules.full_disk import require_free_disk
from capabilities.rules.refusal import Refusal, not_found
from capabilities.services import authorize
from deployments.costs.services.prices import AGREE, check_ensemble_price
from deployments.datasets.selectors import pin_dataset_versions
from deployments.ensemble.document import deserialize_ensemble, serialize_ensemble
from deployments.ensemble.model import Ensemble, Timing
from deployments.ensemble.parse import parse_ensemble
from deployments.models import Schedule, ScheduleRun
from deployments.rules.consent import Machines
from deployments.rules.names import NAME_MAX, derive_deployment_name, validate_deployment_name
from deployments.rules.sharing import Level
from deployments.schedules import checks, messages, rules, services
from deployments.schedules.messages import OneOff, ScheduleSetRequest
from deployments.schedules.selectors import (
    ALL_RUNS,
    get_schedule,
    list_schedules,
    serialize_schedule_run,
    serialize_schedules,
)
from deployments.schedules.services import (
    apply_schedule_timing,
    find_schedule_to_replace,
    merge_requested_timing,
)
from deployments.selectors import deployment_get
from deployments.sharing.teams import require_permitted_team
from deployments.submission import gate
from deployments.submission.compose_file import parse_ensemble_or_compose
from deployments.submission.kept_options import StoredFile, keep_earlier_options
from deployments.submission.services import (
    require_deployable,
    resolve_deadline_s,
    resolve_name_owners,
    resolve_queue_timeout_s,
)
from deployments.submission.submitted_file import SubmittedFile, apply_site_defaults
from deployments.updates.rules.difference import Difference, diff_ensembles, diff_fields
from deployments.volumes.checks import require_external_volumes, require_no_new_network_shares
from deployments.volumes.services import require_no_new_shared_writers
from node.actors.idempotency import recovers
from node.actors.registry import Call, behavior
from node.models import Node
from node.profile.rules.money import ABOVE_LIMIT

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


@dataclass(frozen=True, slots=True)
class ScheduleDraft:
    """A schedule that is not stored yet, and its `difference` from the one that it replaces."""

    schedule: Schedule
    difference: Difference | None
    warnings: list[str]


def build_schedule_draft(
    owner: Identity, node: Node, request: ScheduleSetRequest, *, source: str, now: datetime
) -> ScheduleDraft:
    """Return the schedule that a request asks for; raise Refusal if it could never run."""
    require_free_disk()
    path = checks.RUN if request.one_off else checks.NEW
    if not authorize(owner, path).allowed:
        text = f"{owner} may not invoke {path}, as each run would"
        raise Refusal("not_authorized", text, status=403, hint="ask an admin for that", capability=path)
    submitted = _parse_file(owner, request)
    ensemble = submitted.parsed.require_ensemble() if submitted else Ensemble()
    one_off = request.one_off and _bind_to_deployment_name(owner, request.one_off)
    name = validate_deployment_name(derive_deployment_name(ensemble, request.name))
    if one_off and not request.name:
        name = f"{(one_off.id or name)[:30]}-{one_off.service}"[:NAME_MAX]
    old = find_schedule_to_replace(owner, name, replaces=request.replace)
    if submitted:
        submitted, _ = keep_earlier_options(
            submitted, _load_stored_file(old), max_runtime_s=request.max_runtime_s, reset=request.reset
        )
        ensemble = submitted.parsed.require_ensemble()
    timing = merge_requested_timing(
        request, _keep_earlier_timing(Timing() if one_off else ensemble.timing, old)
    )
    _validate_timing(timing)
    kept_deadline_s, kept_queue_s = (old.deadline_s, old.queue_s) if old else (None, None)
    kept_team = old.team if old and request.team is None else None
    schedule = Schedule(
        owner=owner,
        name=name,
        team=require_permitted_team(owner, request.team, path) if request.team else kept_team,
        machines=request.machines or (old.machines if old else Machines.from_request(None, source)),
        deadline_s=resolve_deadline_s(request.deadline_s) if request.deadline_s else kept_deadline_s,
        queue_s=resolve_queue_timeout_s(request.queue_s) if request.queue_s else kept_queue_s,
        one_off=one_off.wire() if one_off else {},
        name_owners=old.name_owners if old else None,
        source=submitted.text if submitted else "",
        overrides=submitted.overrides if submitted else {},
        ensemble=serialize_ensemble(replace(ensemble, timing=Timing())) if submitted else {},
    )
    apply_schedule_timing(schedule, timing, now)
    work = checks.build_run_submission(schedule, dependencies=False)
    run_ensemble = work.given.parsed.require_ensemble()
    name_owners = resolve_name_owners(owner, run_ensemble, work.given.name_owners, reapplied=old is not None)
    schedule.name_owners = name_owners.document()
    work = replace(work, given=replace(work.given, name_owners=name_owners))
    run_ensemble = pin_dataset_versions(owner, run_ensemble, name_owners)
    require_deployable(owner, node, apply_site_defaults(owner, run_ensemble, name_owners)[0], name_owners)
    earlier = [deserialize_ensemble(old.ensemble)] if old and old.ensemble else []
    require_no_new_network_shares(run_ensemble, earlier)
    require_no_new_shared_writers(run_ensemble, earlier)
    require_external_volumes(owner, ensemble)
    if not request.dry_run:
        run = gate.AdmissionRequest(
            owner=owner,
            node=node,
            ensemble=run_ensemble,
            name=name,
            machines=work.machines,
            team=schedule.team,
        )
        gate.require_site_consent(run, queue=True)
        _record_agreed_price(schedule, node, work, agreed=request.agreed)
    return ScheduleDraft(
        schedule, _diff_schedules(old, schedule) if old else None, _list_warnings(run_ensemble, timing)
    )


def _parse_file(owner: Identity, request: ScheduleSetRequest) -> SubmittedFile | None:
    if request.one_off and request.max_runtime_s:
        hint = "let the command end itself, as with timeout"
        raise Refusal("invalid_request", "MaxRuntimeSeconds: a one-off has no such limit", hint=hint)
    if request.one_off and request.on:
        raise Refusal("invalid_request", "On: a one-off runs where its service does", hint="leave it out")
    if request.ensemble is None:
        if not (request.one_off and request.one_off.id):
            hint = "one of them has to say what runs"
            raise Refusal("invalid_request", "give Ensemble, or OneOff with an ID", hint=hint)
        return None
    return parse_ensemble_or_compose(owner, request, request.name)


def _load_stored_file(schedule: Schedule | None) -> StoredFile | None:
    if schedule is None or not schedule.ensemble:
        return None
    ensemble = deserialize_ensemble(schedule.ensemble)
    return StoredFile.load(schedule.owner, ensemble, schedule.source, schedule.overrides)


def _keep_earlier_timing(from_file: Timing, old: Schedule | None) -> Timing:
    """Return the times of a file. Where the file has not changed them, those of the schedule stay."""
    if old is None:
        return from_file
    old_file = None if old.one_off else parse_ensemble(old.source, stored=True).ensemble
    from_old_file = old_file.timing if old_file else Timing()
    kept = {
        name: getattr(old.timing, name)
        for name in ("schedule", "time_zone", "if_running", "if_missed")
        if getattr(from_file, name) == getattr(from_old_file, name)
    }
    return replace(from_file, **kept)


def _bind_to_deployment_name(owner: Identity, one_off: OneOff) -> OneOff:
    """Return a one-off with the name of its deployment, so that it follows a replacement."""
    if not one_off.id:
        return one_off
    deployment = deployment_get(owner, one_off.id)
    if deployment.owner_id != owner.pk:
        text = f"only {deployment.owner} may run a command with the volumes and secrets of {deployment.name}"
        raise Refusal("not_authorized", text, status=403, hint="ask them to make the schedule")
    return one_off.model_copy(update={"id": deployment.name})


def _validate_timing(timing: Timing) -> None:
    if timing.hours:
        hint = "deploy it without a schedule: it then stops and starts by its hours"
        raise Refusal(
            "invalid_schedule", "the deployment has `hours`, so it cannot have a schedule", hint=hint
        )
    if not timing.schedule:
        hint = 'give When, or write `schedule: "0 3 * * *"` into the file'
        raise Refusal("invalid_schedule", "nothing says when it runs", hint=hint)


def _record_agreed_price(schedule: Schedule, node: Node, work: checks.RunSubmission, *, agreed: bool) -> None:
    question = check_ensemble_price(
        schedule.owner, node, work.given, machines=work.machines, team=schedule.team
    )
    if question.total is None or question.limit is None or not question.total.is_above_limit(question.limit):
        return
    if not agreed:
        raise Refusal(ABOVE_LIMIT, question.why, status=409, hint=AGREE)
    schedule.agreed_limit = str(question.limit)
    schedule.agreed_price = [amount.document() for amount in question.total.amounts]


def _diff_schedules(old: Schedule, new: Schedule) -> Difference:
    before, after = (
        replace(
            deserialize_ensemble(schedule.ensemble) if schedule.ensemble else Ensemble(),
            timing=schedule.timing,
        )
        for schedule in (old, new)
    )
    diff = diff_ensembles(before, after)
    command = diff_fields({"one_off": old.one_off}, {"one_off": new.one_off}, values=False)
    return replace(diff, others=(*diff.others, *command))


def _list_warnings(ensemble: Ensemble, timing: Timing) -> list[str]:
    if not (names := rules.list_endless_services(ensemble, timing)):
        return []
    hint = "write `type: task`, a `max_runtime`, or `if_running: replace`"
    return [f"{', '.join(names)} may never end, and then no further run starts: {hint}"]
