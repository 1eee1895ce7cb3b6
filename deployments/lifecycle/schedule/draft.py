"""Checks a request for a schedule as far as that can be done before its first run."""

from __future__ import annotations

from dataclasses import dataclass, replace
from datetime import datetime

from capabilities.models import Identity
from capabilities.rules.full_disk import require_free_disk
from capabilities.rules.refusal import Refusal
from capabilities.services import authorize
from deployments import gate
from deployments.access.sharing.teams import own_team
from deployments.given import completed, read_given, with_runtime
from deployments.lifecycle.change.rules.difference import Difference, difference
from deployments.lifecycle.change.rules.members import members_between
from deployments.lifecycle.schedule import checks, rules
from deployments.lifecycle.schedule.messages import OneOff, ScheduleSetRequest
from deployments.lifecycle.schedule.services import own_called, times_put, timing_asked
from deployments.models import Schedule
from deployments.placement.consent.rules import Machines
from deployments.placement.price.services import AGREE, question_of
from deployments.references import resolve_name_owners
from deployments.rules.names import NAME_MAX, name_checked, name_of
from deployments.selectors import deployment_get
from deployments.spec.ensemble.document import ensemble_document, ensemble_of
from deployments.spec.ensemble.model import Ensemble, Timing
from deployments.storage.dataset.selectors import with_datasets
from deployments.storage.volume.network_shares import refuse_new_shares
from deployments.submit import deadline_seconds, queue_seconds, refuse_unready
from node.capability.rules.money import ABOVE_LIMIT
from node.models import Node


@dataclass(frozen=True, slots=True)
class Draft:
    """A schedule that is not stored yet, and its `difference` from the one that it replaces."""

    schedule: Schedule
    difference: Difference | None
    warnings: list[str]


def draft_of(owner: Identity, node: Node, asked: ScheduleSetRequest, *, source: str, now: datetime) -> Draft:
    """Return the schedule that a request asks for; raise Refusal if it could never run."""
    require_free_disk()
    path = checks.RUN if asked.one_off else checks.NEW
    if not authorize(owner, path).allowed:
        text = f"{owner} may not invoke {path}, as each run would"
        raise Refusal("not_authorized", text, status=403, hint="ask an admin for that", capability=path)
    ensemble, text = _read(asked)
    one_off = asked.one_off and _beside(owner, asked.one_off)
    timing = timing_asked(asked, Timing() if one_off else ensemble.timing)
    _refuse_untimed(timing)
    name = name_checked(name_of(ensemble, asked.name))
    if one_off and not asked.name:
        name = f"{(one_off.id or name)[:30]}-{one_off.service}"[:NAME_MAX]
    old = own_called(owner, name, replaces=asked.replace)
    kept_team = old.team if old and asked.team is None else None
    schedule = Schedule(
        owner=owner,
        name=name,
        team=own_team(owner, asked.team, path) if asked.team else kept_team,
        machines=asked.machines or (old.machines if old else Machines.meant(None, source)),
        deadline_s=asked.deadline_s and deadline_seconds(asked.deadline_s),
        queue_s=asked.queue_s and queue_seconds(asked.queue_s),
        one_off=one_off.wire() if one_off else {},
        name_owners=old.name_owners if old else None,
        source=text,
        ensemble=ensemble_document(replace(ensemble, timing=Timing())) if text else {},
    )
    times_put(schedule, timing, now)
    work = checks.work_of(schedule, dependencies=False)
    runs = work.given.parsed.required()
    name_owners = resolve_name_owners(owner, runs, work.given.name_owners, reapplied=old is not None)
    schedule.name_owners = name_owners.document()
    work = replace(work, given=replace(work.given, name_owners=name_owners))
    runs = with_datasets(owner, runs, name_owners)
    refuse_unready(owner, node, completed(owner, runs, name_owners)[0], name_owners)
    refuse_new_shares(runs, [ensemble_of(old.ensemble)] if old and old.ensemble else [])
    if not asked.dry_run:
        run = gate.Work(
            owner=owner, node=node, ensemble=runs, name=name, machines=work.machines, team=schedule.team
        )
        gate.ask_consent(run, queue=True)
        _price_agree(schedule, node, work, agreed=asked.agreed)
    return Draft(schedule, _difference(old, schedule) if old else None, _warnings(runs, timing))


def _read(asked: ScheduleSetRequest) -> tuple[Ensemble, str]:
    if asked.one_off and asked.max_runtime_s:
        hint = "let the command end itself, as with timeout"
        raise Refusal("invalid_request", "MaxRuntimeSeconds: a one-off has no such limit", hint=hint)
    if asked.ensemble is None:
        if not (asked.one_off and asked.one_off.id):
            hint = "one of them has to say what runs"
            raise Refusal("invalid_request", "give Ensemble, or OneOff with an ID", hint=hint)
        return Ensemble(), ""
    given = read_given(asked.ensemble)
    return with_runtime(given.parsed.required(), asked.max_runtime_s), given.text


def _beside(owner: Identity, asked: OneOff) -> OneOff:
    """Return a one-off with the name of its deployment, so that it follows a replacement."""
    if not asked.id:
        return asked
    deployment = deployment_get(owner, asked.id)
    if deployment.owner_id != owner.pk:
        text = f"only {deployment.owner} may run a command with the volumes and secrets of {deployment.name}"
        raise Refusal("not_authorized", text, status=403, hint="ask them to make the schedule")
    return asked.model_copy(update={"id": deployment.name})


def _refuse_untimed(timing: Timing) -> None:
    if timing.hours:
        hint = "deploy it without a schedule: it then stops and starts by its hours"
        raise Refusal("invalid_schedule", "the ensemble has `hours`, so it cannot have a schedule", hint=hint)
    if not timing.schedule:
        hint = 'give When, or write `schedule: "0 3 * * *"` into the ensemble'
        raise Refusal("invalid_schedule", "nothing says when it runs", hint=hint)


def _price_agree(schedule: Schedule, node: Node, work: checks.Work, *, agreed: bool) -> None:
    question = question_of(schedule.owner, node, work.given, machines=work.machines, team=schedule.team)
    if question.total is None or question.limit is None or not question.total.is_above_limit(question.limit):
        return
    if not agreed:
        raise Refusal(ABOVE_LIMIT, question.why, status=409, hint=AGREE)
    schedule.agreed_limit = str(question.limit)
    schedule.agreed_price = [one.document() for one in question.total.amounts]


def _difference(old: Schedule, new: Schedule) -> Difference:
    before, after = (
        replace(ensemble_of(one.ensemble) if one.ensemble else Ensemble(), timing=one.timing)
        for one in (old, new)
    )
    found = difference(before, after)
    command = members_between({"one_off": old.one_off}, {"one_off": new.one_off}, values=False)
    return replace(found, others=(*found.others, *command))


def _warnings(ensemble: Ensemble, timing: Timing) -> list[str]:
    if not (names := rules.endless(ensemble, timing)):
        return []
    hint = "write `type: task`, a `max_runtime`, or `if_running: replace`"
    return [f"{', '.join(names)} may never end, and then no further run starts: {hint}"]
