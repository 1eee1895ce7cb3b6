"""Behaviors that change a deployment. The capability for an update includes those below it."""

from __future__ import annotations

from django.db import transaction

from capabilities.rules.numbers import NUMBERS
from deployments.change import messages
from deployments.change.services import change_apply, change_of, lock
from deployments.content.services import Counts
from deployments.engine.changes import update_cancel, update_promote
from deployments.messages import DeploymentRequest
from deployments.selectors import deployment_get
from deployments.submit import read_given
from node.actors.registry import Call, behavior


@behavior(
    "/dms/node/deployment/update",
    request=messages.UpdateRequest,
    response=messages.UpdateResponse,
    changes=True,
    max_ahead_s=NUMBERS.deployment_deadline_max_s,
)
def deployment_update(call: Call, request: messages.UpdateRequest) -> messages.UpdateResponse:
    """Change a deployment to its next version. Only what differs is replaced."""
    deployment = deployment_get(call.invoker, request.id, to=call.path)
    given = read_given(request.ensemble, strict=request.strict)
    change = change_of(
        deployment,
        call.invoker,
        given.parsed.required(),
        source=given.text,
        parsed=given.parsed,
        counts=Counts.TAGS if request.pull else Counts.SECRETS,
    )
    version = change_apply(
        change, now=call.now, note=request.note, canary=request.canary, deadline_s=request.deadline_s
    )
    number = (version or deployment.version).number
    return messages.UpdateResponse(id=deployment.pk, version=number, changed=version is not None)


@behavior(
    "/dms/node/deployment/update/promote",
    request=DeploymentRequest,
    response=messages.UpdateResponse,
    changes=True,
)
def deployment_promote(call: Call, request: DeploymentRequest) -> messages.UpdateResponse:
    """Let an update go on beyond its canaries."""
    with transaction.atomic():
        deployment = lock(deployment_get(call.invoker, request.id, to=call.path))
        update_promote(deployment, actor=call.invoker.did, name=call.invoker.name, now=call.now)
    return messages.UpdateResponse(id=deployment.pk, version=deployment.version.number, changed=True)


@behavior(
    "/dms/node/deployment/update/cancel",
    request=DeploymentRequest,
    response=messages.UpdateResponse,
    changes=True,
)
def deployment_cancel(call: Call, request: DeploymentRequest) -> messages.UpdateResponse:
    """Cancel the update that is under way. The deployment goes back to the version before it."""
    with transaction.atomic():
        deployment = lock(deployment_get(call.invoker, request.id, to=call.path))
        update_cancel(deployment, actor=call.invoker.did, name=call.invoker.name, now=call.now)
    return messages.UpdateResponse(id=deployment.pk, version=deployment.version.number, changed=True)
