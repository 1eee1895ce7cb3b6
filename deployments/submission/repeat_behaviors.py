"""Answers the repeat of a submission or a stop that crashed after its change was stored."""

from deployments.messages import (
    DeploymentShutdownResponse,
    NewDeploymentRequest,
    NewDeploymentResponse,
    ShutdownRequest,
)
from node.actors.idempotency import recovers


@recovers("/dms/node/deployment/new")
def _recover_deployment_new(request: NewDeploymentRequest, work_id: str) -> NewDeploymentResponse:
    return NewDeploymentResponse(status="OK", ensemble_id=work_id)


@recovers("/dms/node/deployment/shutdown")
def _recover_deployment_shutdown(request: ShutdownRequest, work_id: str) -> DeploymentShutdownResponse:
    return DeploymentShutdownResponse(ok=True)
