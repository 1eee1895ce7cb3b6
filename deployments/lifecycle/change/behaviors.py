"""Behaviors that change a deployment, and those that show its versions.

A capability includes the paths below it. So whoever may update may also go back, and whoever may read `info` may also
read the history.
"""

from __future__ import annotations

from django.db import transaction

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.engine.update.changes import update_cancel, update_promote
from deployments.given import Given, read_given
from deployments.lifecycle.change import messages, selectors
from deployments.lifecycle.change.outlook import (
    Outlook,
    demand_price_agreed,
    outlook_of,
    outlook_of_first,
    what_stays,
)
from deployments.lifecycle.change.rights import is_guest
from deployments.lifecycle.change.rollback import Rollback, change_back, rollback_notes
from deployments.lifecycle.change.scale import change_scaled
from deployments.lifecycle.change.services import Change, change_apply, change_of, lock
from deployments.lifecycle.content.services import Counts
from deployments.lifecycle.version.selectors import ensemble_in
from deployments.messages import DeploymentRequest
from deployments.models import Deployment
from deployments.placement.consent.rules import Machines
from deployments.placement.consent.services import machines_set
from deployments.rules import states
from deployments.rules.names import name_of
from deployments.rules.sharing import Level
from deployments.selectors import deployment_get
from deployments.spec.ensemble.copies import writer_warnings
from deployments.spec.ensemble.model import Ensemble
from deployments.storage.secret.services import demand_secrets
from deployments.storage.volume.told import volumes_told
from node.actors.registry import Call, behavior


@behavior(
    selectors.UPDATE,
    request=messages.UpdateRequest,
    response=messages.UpdateResponse,
    changes=True,
    max_ahead_s=NUMBERS.deployment_deadline_max_s,
    audit="change {EnsembleID:deployment}",
    share=Level.MANAGE,  # `deployments/lifecycle/change/rights.py` limits what the version may use
)
def deployment_update(call: Call, request: messages.UpdateRequest) -> messages.UpdateResponse:
    """Change a deployment to its next version. Only what differs is replaced.

    The answer comes when the version has been checked. If it does not get ready, the deployment goes back by itself.
    """
    deployment = deployment_get(call.invoker, request.id, to=call.path)
    change = _forth(call, deployment, read_given(request.ensemble, strict=request.strict), request)
    return applied(call, change, request)


@behavior(
    f"{selectors.UPDATE}/rollback",
    request=messages.RollbackRequest,
    response=messages.UpdateResponse,
    changes=True,
    audit="roll {ID:deployment} back[ to version {To}]",
    share=Level.MANAGE,
)
def deployment_rollback(call: Call, request: messages.RollbackRequest) -> messages.UpdateResponse:
    """Make an earlier version the next one. What was written to volumes stays as it is."""
    deployment = deployment_get(call.invoker, request.id, to=call.path)
    change = change_back(
        deployment, call.invoker, Rollback(request.to, request.keep_copies, request.skip_tasks)
    )
    return applied(call, change, request, f"back to version {change.restores}")


@behavior(
    f"{selectors.UPDATE}/scale",
    request=messages.ScaleRequest,
    response=messages.UpdateResponse,
    changes=True,
    audit="scale {ID:deployment}",
    share=Level.MANAGE,
)
def deployment_scale(call: Call, request: messages.ScaleRequest) -> messages.UpdateResponse:
    """Give services other numbers of copies, as the next version. The copies that stay keep running."""
    deployment = deployment_get(call.invoker, request.id, to=call.path)
    change = change_scaled(deployment, call.invoker, request.replicas, spread=request.spread)
    note = " ".join(f"{name}={count}" for name, count in request.replicas.items())
    return applied(call, change, request, f"scale {note}")


def _forth(
    call: Call,
    deployment: Deployment,
    given: Given,
    asked: messages.UpdateRequest | messages.ChangePlanRequest,
) -> Change:
    counts = Counts.TAGS if asked.pull else Counts.SECRETS
    return change_of(
        deployment,
        call.invoker,
        given.parsed.required(),
        source=given.text,
        parsed=given.parsed,
        counts=counts,
        recreate=asked.recreate,
    )


def _choose(change: Change, machines: Machines | None) -> Change:
    """Return the change with the choice of machines that its request makes. Nothing is stored yet."""
    deployment = change.deployment
    if machines and machines != deployment.machines:
        if is_guest(deployment, change.author):
            text = f"only {deployment.owner} may choose whose machines run {deployment.name}"
            raise Refusal("not_authorized", text, status=403, hint="leave that choice out")
        deployment.machines = machines
    return change


def applied(
    call: Call, change: Change, asked: messages.ChangeOptions, note: str = ""
) -> messages.UpdateResponse:
    """Apply a change as a request asks, and return the answer. `note` says what the site knows about it."""
    before = change.deployment.machines
    _choose(change, asked.machines)
    demand_price_agreed(change, agreed=asked.agreed)
    with transaction.atomic():
        if asked.machines and asked.machines != before:
            machines_set(lock(change.deployment), asked.machines, call.invoker)
        version = change_apply(
            change,
            now=call.now,
            note=": ".join(filter(None, (note, asked.note)))[:200],
            canary=asked.canary,
            deadline_s=asked.deadline_s,
            base=asked.base_version,
        )
    number = (version or change.deployment.version).number
    return messages.UpdateResponse(id=change.deployment.pk, version=number, changed=version is not None)


@behavior(
    f"{selectors.UPDATE}/plan",
    request=messages.ChangePlanRequest,
    response=messages.ChangePlanResponse,
    share=Level.MANAGE,
)
def deployment_change_plan(call: Call, request: messages.ChangePlanRequest) -> messages.ChangePlanResponse:
    """Say what a version would change, where there would be a gap, whether it fits, and what it would cost."""
    if sum(one is not None for one in (request.ensemble, request.to, request.replicas)) > 1:
        text = "Ensemble, To, Replicas: a version is an ensemble, an earlier one, or has other copies"
        raise Refusal("invalid_request", text, hint="give only one of them")
    if request.ensemble is None:
        deployment = deployment_get(call.invoker, request.id or request.name, to=call.path)
        if request.replicas:
            scaled = change_scaled(deployment, call.invoker, request.replicas, spread=request.spread)
            return planned(_choose(scaled, request.machines))
        back = change_back(
            deployment, call.invoker, Rollback(request.to, request.keep_copies, request.skip_tasks)
        )
        plan = planned(_choose(back, request.machines))
        return plan.model_copy(update={"to": back.restores, "notes": [*plan.notes, *rollback_notes(back)]})
    found = deployment_get(call.invoker, request.id, to=call.path) if request.id else None
    given = read_given(request.ensemble, strict=request.strict)
    name = request.name or name_of(given.parsed.required())
    if found := found or selectors.applied_to(call.invoker, name, call.path):
        return planned(_choose(_forth(call, found, given, request), request.machines))
    demand_secrets(call.invoker, given.parsed.required())
    machines = Machines.meant(request.machines, call.source)
    answer = _answer(name, outlook_of_first(call.invoker, call.node, given, name, machines))
    volumes = volumes_told(call.invoker, given.parsed.required(), name)
    writers = _new_writers(Ensemble(), given.parsed.required())
    notes = [*(one.sentence for one in volumes), *writers]
    return answer.model_copy(update={"notes": notes, "second_writer": bool(writers)})


def _new_writers(before: Ensemble, after: Ensemble) -> list[str]:
    """Return a sentence for each service whose copies begin to write to one volume."""
    known = writer_warnings(before)
    return [f"{one.message}; {one.hint}" for one in writer_warnings(after) if one not in known]


def planned(change: Change) -> messages.ChangePlanResponse:
    """Return the plan of a change."""
    deployment = change.deployment
    [base] = selectors.entries_of(selectors.listed(deployment.versions.filter(pk=deployment.version_id)))
    writers = _new_writers(ensemble_in(deployment.version_id), change.ensemble)
    notes = [*(one.sentence for one in change.volumes), *change.notices, *writers]
    if deployment.status in states.TERMINAL:
        notes.append(f"{deployment.name} has ended, and starts again")
    elif change.difference and (course := selectors.course_of(deployment)):
        notes.append(f"this ends the update to version {course.version}, which is {course.state}")
    known = {
        "id": deployment.pk,
        "base": base,
        "stays": what_stays(change),
        "notes": notes,
        "second_writer": bool(writers),
    }
    return _answer(deployment.name, outlook_of(change)).model_copy(update=known)


def _answer(name: str, outlook: Outlook) -> messages.ChangePlanResponse:
    return messages.ChangePlanResponse(
        name=name,
        changed=bool(outlook.difference),
        difference=outlook.difference,
        fits=outlook.fits,
        reasons=list(outlook.reasons),
        price_before=outlook.price_before.document(),
        price_after=outlook.price_after.document(),
        lent=outlook.lent,
        ask=outlook.ask,
        consent=[dict(one) for one in outlook.consent] or None,
    )


@behavior(
    f"{selectors.UPDATE}/promote",
    request=DeploymentRequest,
    response=messages.UpdateResponse,
    changes=True,
    audit="promote the update of {ID:deployment}",
    share=Level.MANAGE,
)
def deployment_promote(call: Call, request: DeploymentRequest) -> messages.UpdateResponse:
    """Let an update go on beyond its canaries."""
    with transaction.atomic():
        deployment = lock(deployment_get(call.invoker, request.id, to=call.path))
        update_promote(deployment, actor=call.invoker.did, name=call.invoker.name, now=call.now)
    return messages.UpdateResponse(id=deployment.pk, version=deployment.version.number, changed=True)


@behavior(
    f"{selectors.UPDATE}/cancel",
    request=DeploymentRequest,
    response=messages.UpdateResponse,
    changes=True,
    audit="cancel the update of {ID:deployment}",
    share=Level.MANAGE,
)
def deployment_cancel(call: Call, request: DeploymentRequest) -> messages.UpdateResponse:
    """Cancel the update that is under way. The deployment goes back to the version before it, and keeps running."""
    with transaction.atomic():
        deployment = lock(deployment_get(call.invoker, request.id, to=call.path))
        update_cancel(deployment, actor=call.invoker.did, name=call.invoker.name, now=call.now)
    return messages.UpdateResponse(id=deployment.pk, version=deployment.version.number, changed=True)


@behavior(
    "/dms/node/deployment/info/history",
    request=messages.HistoryRequest,
    response=messages.HistoryResponse,
    share=Level.SEE,
)
def deployment_history(call: Call, request: messages.HistoryRequest) -> messages.HistoryResponse:
    """List the versions of a deployment: who applied each one and when, its note, and what has become of it."""
    deployment = deployment_get(call.invoker, request.id, to=call.path)
    rows = selectors.listed(deployment.versions.order_by("-number"))
    return messages.HistoryResponse(
        id=deployment.pk,
        name=deployment.name,
        versions=selectors.entries_of(rows[request.offset : request.offset + request.limit]),
        total=rows.count(),
    )


@behavior(
    "/dms/node/deployment/info/difference",
    request=messages.DifferenceRequest,
    response=messages.DifferenceResponse,
    share=Level.SEE,
)
def deployment_difference(call: Call, request: messages.DifferenceRequest) -> messages.DifferenceResponse:
    """Return the difference between two versions of a deployment."""
    deployment = deployment_get(call.invoker, request.id, to=call.path)
    after = selectors.version_get(deployment, request.after or deployment.version.number)
    before = (
        selectors.version_get(deployment, request.before)
        if request.before
        else selectors.version_below(after)
    )
    return messages.DifferenceResponse(
        id=deployment.pk,
        before=before.number if before else None,
        after=after.number,
        difference=selectors.difference_between(call.invoker, before, after),
    )
