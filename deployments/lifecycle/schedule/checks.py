"""The checks before each run, and the notices about a run that is refused or hangs."""

from __future__ import annotations

from dataclasses import dataclass, replace
from datetime import datetime
from typing import Final

from capabilities.rules.refusal import Refusal
from deployments.given import Given
from deployments.lifecycle.run.rules import Command
from deployments.lifecycle.run.services import machines_beside, one_off_given
from deployments.lifecycle.schedule.messages import OneOff
from deployments.lifecycle.schedule.rules import hangs, price_fault
from deployments.lifecycle.schedule.selectors import running_of
from deployments.lifecycle.sleep.services import demand_awake
from deployments.lifecycle.version.selectors import ensemble_in
from deployments.models import Deployment, Schedule
from deployments.placement.consent.rules import Machines
from deployments.placement.price.services import limit_of, question_of
from deployments.rules.outcomes import Outcome
from deployments.rules.references import NameOwners
from deployments.selectors import deployment_get
from deployments.spec.ensemble import Parsed
from deployments.spec.ensemble.document import ensemble_of
from node.capability.rules.money import ABOVE_LIMIT, HourlyTotal, Money
from node.models import Node
from node.notice.rules.kinds import Kind
from node.notice.services import mark_causes_resolved_except, notify_person
from node.pages.live import publish_live_update
from node.pages.rules.formats import format_time_span

NEW: Final = "/dms/node/deployment/new"
RUN: Final = "/dms/node/deployment/run"


@dataclass(frozen=True, slots=True)
class Work:
    """The ensemble of a run, and whose machines it may use."""

    given: Given
    machines: Machines


def work_of(schedule: Schedule, *, dependencies: bool = True) -> Work:
    """Return what a run deploys now. A one-off follows the version that its deployment has at this moment."""
    machines, name_owners = Machines(schedule.machines), NameOwners.parse(schedule.name_owners)
    if not schedule.one_off:
        return Work(Given(Parsed(ensemble_of(schedule.ensemble)), schedule.source, name_owners), machines)
    asked, owner = OneOff.model_validate(schedule.one_off), schedule.owner
    beside = deployment_get(owner, f"{owner.did}/{asked.id}") if asked.id else None
    ensemble = (
        ensemble_in(beside.version_id) if beside and not schedule.ensemble else ensemble_of(schedule.ensemble)
    )
    command = Command(
        words=asked.command, entrypoint=asked.entrypoint, environment=asked.environment, results=asked.results
    )
    needs = dependencies and not asked.no_dependencies
    if needs and beside is not None:
        demand_awake(beside, f"the schedule {schedule.name}")
    given = one_off_given(owner, beside, ensemble, asked.service, command, dependencies=needs)
    if schedule.ensemble:
        given = replace(given, name_owners=given.name_owners | name_owners)
    else:  # it follows the deployment's version, and so what the names mean there
        given = replace(given, name_owners=name_owners | given.name_owners)
    return Work(given, machines if machines is Machines.OWN or beside is None else machines_beside(beside))


def price_unknown(schedule: Schedule, node: Node, work: Work) -> str:
    """Return why a run has to wait for a price; raise Refusal if that is above its owner's limit. It may ask sites."""
    question = question_of(schedule.owner, node, work.given, machines=work.machines, team=schedule.team)
    if question.total is None or question.limit is None or not question.total.is_above_limit(question.limit):
        return question.why
    demand_price(schedule, question.total, HourlyTotal(tuple(map(Money.parse, schedule.agreed_price))))
    return ""


def demand_price(schedule: Schedule, total: HourlyTotal, agreed: HourlyTotal) -> None:
    """Raise Refusal if a price is above the owner's limit, unless they have `agreed` to it under that limit."""
    if why := price_fault(total, limit_of(schedule.owner), schedule.agreed_limit, agreed):
        raise Refusal(ABOVE_LIMIT, why, status=409, hint="raise the limit, or apply it again and agree")


def refusal_tell(schedule: Schedule, refusal: Refusal) -> None:
    """Tell each cause once until a run has started again. The reason stays on the page: it may quote the ensemble."""
    notify_person(
        schedule.owner,
        Kind.FAILED,
        key=_refused(schedule) + refusal.code,
        title=f"{schedule.name} could not start on its schedule",
        text=f"The site refused it ({refusal.code.replace('_', ' ')}). The schedule's page has the reason.",
        path=f"/schedules/{schedule.pk}/",
    )


def refusal_over(schedule: Schedule) -> None:
    """Note that a run has started, so that the next refusal is a new notice."""
    mark_causes_resolved_except(Kind.FAILED, keys=(), prefix=_refused(schedule))


def _refused(schedule: Schedule) -> str:
    return f"refused:{schedule.series}:"


def hung_tell(schedule: Schedule, now: datetime) -> None:
    """Tell the owner once of a run that makes its schedule skip a time, unless its runs often take so long."""
    run = running_of(schedule).order_by("created_at").first()
    if run is None:
        return
    completed = Deployment.objects.filter(series=schedule.series, outcome=Outcome.COMPLETED)
    earlier = [end - begin for begin, end in completed.values_list("created_at", "completed_at") if end]
    if hangs(now - run.created_at, earlier):
        took = format_time_span((now - run.created_at).total_seconds())
        notify_person(
            schedule.owner,
            Kind.FAILED,
            key=f"hung:{run.pk}",
            title=f"{schedule.name} skips its times",
            text=f"A run has not ended after {took}, and no other starts before it has. `max_runtime` would end it.",
            path=f"/schedules/{schedule.pk}/",
        )


def schedule_announce(schedule: Schedule) -> None:
    """Update the open pages that show a schedule."""
    publish_live_update(
        f"identity.{schedule.owner_id}", *([f"team.{schedule.team_id}"] if schedule.team_id else [])
    )
