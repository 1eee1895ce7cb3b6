"""The checks before each run, and the notices about a run that is refused or hangs."""

from dataclasses import dataclass, replace
from datetime import datetime
from typing import Final

from capabilities.rules.refusal import Refusal
from deployments.costs.services.prices import check_ensemble_price, find_price_limit
from deployments.ensemble.document import deserialize_ensemble
from deployments.ensemble.parse import EnsembleParseResult
from deployments.models import Deployment, Schedule
from deployments.one_offs.rules import OneOffCommand
from deployments.one_offs.services import build_one_off_submission, inherit_machine_choice
from deployments.rules.consent import Machines
from deployments.rules.outcomes import Outcome
from deployments.rules.references import NameOwners
from deployments.schedules.messages import OneOff
from deployments.schedules.rules import describe_price_excess, is_run_hung
from deployments.schedules.selectors import list_unfinished_runs
from deployments.selectors import deployment_get
from deployments.sleep.services import wake_and_require_running
from deployments.submission.submitted_file import SubmittedFile
from deployments.versions.selectors import load_version_ensemble
from node.models import Node
from node.notices.rules import Kind
from node.notices.services import mark_causes_resolved_except, notify_person
from node.pages.live import publish_live_update
from node.pages.rules.formats import format_time_span
from node.profile.rules.money import ABOVE_LIMIT, HourlyTotal, Money

NEW: Final = "/dms/node/deployment/new"
RUN: Final = "/dms/node/deployment/run"


@dataclass(frozen=True, slots=True)
class RunSubmission:
    """The ensemble of a run, and whose machines it may use."""

    given: SubmittedFile
    machines: Machines


def build_run_submission(schedule: Schedule, *, dependencies: bool = True) -> RunSubmission:
    """Return what a run deploys now. A one-off follows the version that its deployment has at this moment."""
    machines, name_owners = Machines(schedule.machines), NameOwners.parse(schedule.name_owners)
    if not schedule.one_off:
        return RunSubmission(
            SubmittedFile(
                EnsembleParseResult(deserialize_ensemble(schedule.ensemble)), schedule.source, name_owners
            ),
            machines,
        )
    one_off, owner = OneOff.model_validate(schedule.one_off), schedule.owner
    parent = deployment_get(owner, f"{owner.did}/{one_off.id}") if one_off.id else None
    ensemble = (
        load_version_ensemble(parent.version_id)
        if parent and not schedule.ensemble
        else deserialize_ensemble(schedule.ensemble)
    )
    command = OneOffCommand(
        words=one_off.command,
        entrypoint=one_off.entrypoint,
        environment=one_off.environment,
        results=one_off.results,
    )
    check_dependencies = dependencies and not one_off.no_dependencies
    if check_dependencies and parent is not None:
        wake_and_require_running(parent, f"the schedule {schedule.name}")
    submitted = build_one_off_submission(
        owner, parent, ensemble, one_off.service, command, dependencies=check_dependencies
    )
    if schedule.ensemble:
        submitted = replace(submitted, name_owners=submitted.name_owners | name_owners)
    else:  # it follows the deployment's version, and so what the names mean there
        submitted = replace(submitted, name_owners=name_owners | submitted.name_owners)
    return RunSubmission(
        submitted,
        machines
        if machines is Machines.OWN or parent is None
        else inherit_machine_choice(parent, submitted.parsed.require_ensemble()),
    )


def check_run_price(schedule: Schedule, node: Node, work: RunSubmission) -> str:
    """Return why a run has to wait for a price; raise Refusal if that is above its owner's limit. It may ask sites."""
    question = check_ensemble_price(
        schedule.owner, node, work.given, machines=work.machines, team=schedule.team
    )
    if question.total is None or question.limit is None or not question.total.is_above_limit(question.limit):
        return question.why
    require_agreed_price(
        schedule, question.total, HourlyTotal(tuple(map(Money.parse, schedule.agreed_price)))
    )
    return ""


def require_agreed_price(schedule: Schedule, total: HourlyTotal, agreed: HourlyTotal) -> None:
    """Raise Refusal if a price is above the owner's limit, unless they have `agreed` to it under that limit."""
    if reason := describe_price_excess(
        total, find_price_limit(schedule.owner), schedule.agreed_limit, agreed
    ):
        raise Refusal(ABOVE_LIMIT, reason, status=409, hint="raise the limit, or apply it again and agree")


def notify_of_refused_run(schedule: Schedule, refusal: Refusal) -> None:
    """Tell each cause once until a run has started again. The reason stays on the page: it may quote the ensemble."""
    notify_person(
        schedule.owner,
        Kind.FAILED,
        key=_build_refusal_prefix(schedule) + refusal.code,
        title=f"{schedule.name} could not start on its schedule",
        text=f"The site refused it ({refusal.code.replace('_', ' ')}). The schedule's page has the reason.",
        path=f"/schedules/{schedule.pk}/",
    )


def resolve_refusal_notices(schedule: Schedule) -> None:
    """Note that a run has started, so that the next refusal is a new notice."""
    mark_causes_resolved_except(Kind.FAILED, keys=(), prefix=_build_refusal_prefix(schedule))


def _build_refusal_prefix(schedule: Schedule) -> str:
    return f"refused:{schedule.series}:"


def notify_of_hung_run(schedule: Schedule, now: datetime) -> None:
    """Tell the owner once of a run that makes its schedule skip a time, unless its runs often take so long."""
    run = list_unfinished_runs(schedule).order_by("created_at").first()
    if run is None:
        return
    completed = Deployment.objects.filter(series=schedule.series, outcome=Outcome.COMPLETED)
    earlier = [end - begin for begin, end in completed.values_list("created_at", "completed_at") if end]
    if is_run_hung(now - run.created_at, earlier):
        took = format_time_span((now - run.created_at).total_seconds())
        notify_person(
            schedule.owner,
            Kind.FAILED,
            key=f"hung:{run.pk}",
            title=f"{schedule.name} skips its times",
            text=f"A run has not ended after {took}, and no other starts before it has. `max_runtime` would end it.",
            path=f"/schedules/{schedule.pk}/",
        )


def broadcast_schedule_change(schedule: Schedule) -> None:
    """Update the open pages that show a schedule."""
    publish_live_update(
        f"identity.{schedule.owner_id}", *([f"team.{schedule.team_id}"] if schedule.team_id else [])
    )
