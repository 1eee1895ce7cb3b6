"""Take a lent machine back from its guests."""

from django.utils import timezone

from deployments.engine.advance import deployment_advance
from deployments.lifecycle.nodes.services.notice import sync_eviction_notices
from deployments.remote.lending.services import pause_lending


def sweep(node):
    for key in sync_eviction_notices(node, timezone.now()):
        deployment_advance(key)


def take_back(node, **options):
    pause_lending(node.identity, timezone.now(), evicts=True, **options)
    sweep(node)
