"""Answers the repeat of a submission that crashed after its deployment was stored."""

from __future__ import annotations

from deployments.messages import NewDeploymentRequest, NewDeploymentResponse
from node.actors.idempotency import recovers


@recovers("/dms/node/deployment/new")
def _recover_deployment_new(request: NewDeploymentRequest, work_id: str) -> NewDeploymentResponse:
    return NewDeploymentResponse(status="OK", ensemble_id=work_id)
