"""Tells an executor the egress of a deployment whose networks are made before any start."""

from django.conf import settings

from deployments.firewall.selectors import compute_deployment_egress
from deployments.models import Deployment
from node.selectors import local_node
from workers.executors.base import Networking


def apply_deployment_egress(executor: Networking, deployment_id: str) -> None:
    """Let the executor make networks with a latch for a deployment that needs the firewall. Raise ExecutorError."""
    if settings.FIREWALL and (deployment := Deployment.objects.filter(pk=deployment_id).first()):
        executor.set_egress(deployment_id, compute_deployment_egress(deployment, local_node()))
