"""Take a lent machine back from its guests."""

from django.utils import timezone

from deployments.engine.advance import deployment_advance
from deployments.lending.services import pause_lending
from deployments.machines.notice import sync_eviction_notices


def sweep(node):
    for key in sync_eviction_notices(node, timezone.now()):
        deployment_advance(key)


def take_back(node, **options):
    pause_lending(node.identity, timezone.now(), evicts=True, **options)
    sweep(node)
