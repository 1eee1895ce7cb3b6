"""Remembers when the owner of a deployment last looked at it, so that no notice tells them what they have seen.

A command that waits and a page in front both ask again after each change. If the cache loses a look, the owner gets
one notice too many.
"""

from collections.abc import Iterable
from datetime import datetime
from typing import Final

from django.core.cache import cache
from django.utils import timezone

from capabilities.models import Identity
from deployments.models import Deployment

KEPT_S: Final = 3_600


def record_owner_view(identity: Identity, deployment: Deployment) -> None:
    """Note that a person sees the state of a deployment now."""
    if identity.pk == deployment.owner_id:
        cache.set(_build_cache_key(deployment.pk), timezone.now().timestamp(), KEPT_S)


def was_viewed_since(moment: datetime, deployment_ids: Iterable[str]) -> bool:
    """Say whether the owner has looked at one of the deployments since `moment`."""
    view_times = cache.get_many(
        [_build_cache_key(deployment_id) for deployment_id in deployment_ids]
    ).values()
    return any(isinstance(at, float) and at >= moment.timestamp() for at in view_times)


def _build_cache_key(deployment_id: str) -> str:
    return f"seen:{deployment_id}"
