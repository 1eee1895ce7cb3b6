"""Let time pass while an orchestrator or a provider is switched off."""

from django.utils import timezone

from deployments.engine.advance import deployment_advance, list_expired_jobs
from deployments.models import Deployment
from node.peers.rules.delivery import Unreachable
from tests.support.deployments.fake_provider import make_messages_due


def sweep():
    for key in list_expired_jobs(timezone.now()):
        deployment_advance(key)


def stay_on(machine, node, seconds):
    machine.passes(seconds)
    node.last_seen_at = timezone.now()
    node.save(update_fields=["last_seen_at"])
    sweep()


def switch_off(machine, there, seconds):
    there.other.failures = [Unreachable("connect", "nobody listens")] * 999
    for passing in (60, seconds - 60):
        machine.passes(passing)
        for deployment in Deployment.objects.all():
            make_messages_due(deployment)
