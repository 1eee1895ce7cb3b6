"""Behaviors that change a deployment, and those that show its versions.

A capability includes the paths below it. So whoever may update may also go back, and whoever may read `info` may also
read the history.
"""

from dataclasses import replace

from django.db import transaction

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.consent.services import set_deployment_machines
from deployments.engine.update.changes import cancel_update, promote_update
from deployments.messages import DeploymentRequest
from deployments.models import Deployment
from deployments.rules import states
from deployments.rules.consent import Machines
from deployments.rules.names import derive_deployment_name
from deployments.rules.sharing import Level
from deployments.secrets.services import require_secrets
from deployments.selectors import deployment_get
from deployments.submission.compose_file import derive_project_name, parse_ensemble_or_compose
from deployments.submission.kept_options import keep_earlier_options
from deployments.submission.submitted_file import SubmittedFile, override_max_runtime
from deployments.submission.version_changes import ChangeTriggers
from deployments.updates import messages, selectors
from deployments.updates.discarded_files import (
    describe_discarded_files,
    list_discarded_files,
    list_jobs_rerun_empty,
    list_unchanged_services,
)
from deployments.updates.next_version import (
    RollbackOptions,
    build_resize_change,
    build_rollback_change,
    build_scale_change,
    list_rollback_notes,
)
from deployments.updates.preview import (
    ChangePreview,
    describe_what_stays,
    preview_change,
    preview_first_version,
    require_change_price_approval,
)
from deployments.updates.rights import is_guest_author
from deployments.updates.services import (
    VersionChange,
    apply_version_change,
    build_version_change,
    load_stored_file,
    lock_existing_deployment,
)
from deployments.volumes.checks import require_external_volumes
from deployments.volumes.descriptions import describe_volumes
from deployments.volumes.services import require_no_new_shared_writers
from node.actors.registry import Call, behavior


@behavior(
    selectors.UPDATE,
    request=messages.UpdateRequest,
    response=messages.UpdateResponse,
    changes=True,
    max_ahead_s=NUMBERS.deployment_deadline_max_s,
    audit="change {EnsembleID:deployment}",
    share=Level.MANAGE,  # `deployments/updates/rights.py` limits what the version may use
)
def deployment_update(call: Call, request: messages.UpdateRequest) -> messages.UpdateResponse:
    """Change a deployment to its next version. Only what differs is replaced.

    The response comes when the version has been checked. If it does not get ready, the deployment goes back by itself.
    """
    deployment = deployment_get(call.invoker, request.id, to=call.path)
    change = _build_forward_change(
        call,
        deployment,
        parse_ensemble_or_compose(
            call.invoker, request, derive_project_name(deployment), strict=request.strict
        ),
        request,
    )
    return _apply_and_respond(call, change, request)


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
    change = build_rollback_change(
        deployment, call.invoker, RollbackOptions(request.to, request.keep_copies, request.skip_tasks)
    )
    return _apply_and_respond(call, change, request, f"back to version {change.restores}")


@behavior(
    f"{selectors.UPDATE}/scale",
    request=messages.ScaleRequest,
    response=messages.UpdateResponse,
    changes=True,
    audit="scale {ID:deployment}",
    share=Level.MANAGE,
)
def deployment_scale(call: Call, request: messages.ScaleRequest) -> messages.UpdateResponse:
    """Change the number of replicas of services, as the next version. The replicas that stay keep running."""
    deployment = deployment_get(call.invoker, request.id, to=call.path)
    change = build_scale_change(deployment, call.invoker, request.replicas, spread=request.spread)
    note = " ".join(f"{name}={count}" for name, count in request.replicas.items())
    return _apply_and_respond(call, change, request, f"scale {note}")


@behavior(
    f"{selectors.UPDATE}/resize",
    request=messages.ResizeRequest,
    response=messages.UpdateResponse,
    changes=True,
    audit="resize {ID:deployment}",
    share=Level.MANAGE,
)
def deployment_resize(call: Call, request: messages.ResizeRequest) -> messages.UpdateResponse:
    """Change the memory, disk or time limit of a job, as the next version. A job that has ended starts again."""
    deployment = deployment_get(call.invoker, request.id, to=call.path)
    change = build_resize_change(deployment, call.invoker, request.limits)
    return _apply_and_respond(call, change, request, "resize")


def _build_forward_change(
    call: Call,
    deployment: Deployment,
    submitted: SubmittedFile,
    request: messages.UpdateRequest | messages.ChangePlanRequest,
) -> VersionChange:
    triggers = ChangeTriggers.TAGS if request.pull else ChangeTriggers.SECRETS
    submitted, kept_options = keep_earlier_options(
        submitted,
        load_stored_file(deployment, deployment.version),
        max_runtime_s=request.max_runtime_s,
        reset=request.reset,
    )
    change = build_version_change(
        deployment,
        call.invoker,
        submitted.parsed.require_ensemble(),
        source=submitted.text,
        parsed=submitted.parsed,
        triggers=triggers,
        recreate=request.recreate,
    )
    return replace(change, overrides=submitted.overrides, kept_options=tuple(kept_options))


def _apply_machine_choice(change: VersionChange, machines: Machines | None) -> VersionChange:
    """Return the change with the choice of machines that its request makes. Nothing is stored yet."""
    deployment = change.deployment
    if machines and machines != deployment.machines:
        if is_guest_author(deployment, change.author):
            text = f"only {deployment.owner} may choose whose machines run {deployment.name}"
            raise Refusal("not_authorized", text, status=403, hint="leave that choice out")
        deployment.machines = machines
    return change


def _apply_and_respond(
    call: Call, change: VersionChange, request: messages.ChangeOptions, note: str = ""
) -> messages.UpdateResponse:
    """Apply a change as a request asks, and return the answer. `note` says what the site knows about it."""
    before = change.deployment.machines
    _apply_machine_choice(change, request.machines)
    require_change_price_approval(change, agreed=request.agreed)
    with transaction.atomic():
        if request.machines and request.machines != before:
            set_deployment_machines(
                lock_existing_deployment(change.deployment), request.machines, call.invoker
            )
        version = apply_version_change(
            change,
            now=call.now,
            note=": ".join(filter(None, (note, request.note)))[:200],
            canary=request.canary,
            deadline_s=request.deadline_s,
            base=request.base_version,
            resume=request.resume_choice,
            queue=request.queue,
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
    if (
        sum(option is not None for option in (request.ensemble, request.to, request.replicas, request.limits))
        > 1
    ):
        text = "Ensemble, To, Replicas, Limits: each of these defines a version by itself"
        raise Refusal("invalid_request", text, hint="give only one of them")
    if request.ensemble is None:
        options = {"On": request.on, "MaxRuntimeSeconds": request.max_runtime_s, "Reset": request.reset}
        for option, value in options.items():
            if value:
                hint = f"give one, or leave {option} out"
                raise Refusal("invalid_request", f"{option}: it needs an Ensemble", hint=hint)
        deployment = deployment_get(call.invoker, request.id or request.name, to=call.path)
        if request.limits:
            resized = build_resize_change(deployment, call.invoker, request.limits)
            return build_change_plan_response(_apply_machine_choice(resized, request.machines))
        if request.replicas:
            scaled = build_scale_change(deployment, call.invoker, request.replicas, spread=request.spread)
            return build_change_plan_response(_apply_machine_choice(scaled, request.machines))
        back = build_rollback_change(
            deployment, call.invoker, RollbackOptions(request.to, request.keep_copies, request.skip_tasks)
        )
        plan = build_change_plan_response(_apply_machine_choice(back, request.machines))
        return plan.model_copy(
            update={"to": back.restores, "notes": [*plan.notes, *list_rollback_notes(back)]}
        )
    existing = deployment_get(call.invoker, request.id, to=call.path) if request.id else None
    if existing is None and request.name:
        existing = selectors.find_apply_target(call.invoker, request.name, call.path)
    project = derive_project_name(existing) if existing else request.name
    submitted = parse_ensemble_or_compose(call.invoker, request, project, strict=request.strict)
    name = request.name or derive_deployment_name(submitted.parsed.require_ensemble())
    if existing := existing or selectors.find_apply_target(call.invoker, name, call.path):
        return build_change_plan_response(
            _apply_machine_choice(_build_forward_change(call, existing, submitted, request), request.machines)
        )
    submitted = override_max_runtime(submitted, request.max_runtime_s)
    require_secrets(call.invoker, submitted.parsed.require_ensemble())
    require_no_new_shared_writers(submitted.parsed.require_ensemble())
    require_external_volumes(call.invoker, submitted.parsed.require_ensemble())
    machines = Machines.from_request(request.machines, call.source)
    response = _serialize_outlook(
        name, preview_first_version(call.invoker, call.node, submitted, name, machines)
    )
    volumes = describe_volumes(call.invoker, submitted.parsed.require_ensemble(), name)
    return response.model_copy(update={"notes": [volume.sentence for volume in volumes]})


def build_change_plan_response(change: VersionChange) -> messages.ChangePlanResponse:
    """Return the plan of a change."""
    deployment = change.deployment
    [base] = selectors.build_history_entries(
        selectors.defer_version_documents(deployment.versions.filter(pk=deployment.version_id))
    )
    notes = [*(volume.sentence for volume in change.volumes), *map(str, change.notices), *change.kept_options]
    discarded = list_discarded_files(change)
    notes += describe_discarded_files(discarded)
    if deployment.status in states.TERMINAL:
        notes.append(f"{deployment.name} has ended, and starts again")
    elif change.difference and (update := selectors.find_active_update(deployment)):
        notes.append(f"this ends the update to version {update.version}, which is {update.state}")
    fields = {
        "id": deployment.pk,
        "base": base,
        "stays": describe_what_stays(change),
        "notes": notes,
        "discards_unchanged": list_unchanged_services(discarded, change) or None,
        "starts_empty": list_jobs_rerun_empty(change) or None,
    }
    return _serialize_outlook(deployment.name, preview_change(change)).model_copy(update=fields)


def _serialize_outlook(name: str, outlook: ChangePreview) -> messages.ChangePlanResponse:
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
        consent=[dict(site) for site in outlook.consent] or None,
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
    """Continue a rolling update that has paused after its canaries."""
    with transaction.atomic():
        deployment = lock_existing_deployment(deployment_get(call.invoker, request.id, to=call.path))
        promote_update(deployment, actor=call.invoker.did, name=call.invoker.name, now=call.now)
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
        deployment = lock_existing_deployment(deployment_get(call.invoker, request.id, to=call.path))
        cancel_update(deployment, actor=call.invoker.did, name=call.invoker.name, now=call.now)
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
    rows = selectors.defer_version_documents(deployment.versions.order_by("-number"))
    return messages.HistoryResponse(
        id=deployment.pk,
        name=deployment.name,
        versions=selectors.build_history_entries(rows[request.offset : request.offset + request.limit]),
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
    after = selectors.get_version(deployment, request.after or deployment.version.number)
    before = (
        selectors.get_version(deployment, request.before)
        if request.before
        else selectors.find_comparison_version(after)
    )
    return messages.DifferenceResponse(
        id=deployment.pk,
        before=before.number if before else None,
        after=after.number,
        difference=selectors.diff_versions(call.invoker, before, after),
    )
