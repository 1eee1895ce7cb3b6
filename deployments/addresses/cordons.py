"""The replicas that get no new requests, because autoscaling will remove them once their open ones are answered.

If the cache forgets them, they get requests again, and the service only shrinks later.
"""

from collections.abc import Mapping

from django.core.cache import cache

from capabilities.config.numbers import NUMBERS
from deployments.models import Deployment


def read_cordons(deployment: Deployment, service: str) -> dict[str, float]:
    """Return the names of a service's cordoned replicas, each with the time since which it is."""
    if not deployment.copies or deployment.update_id:
        return {}
    return dict(cache.get(_build_key(deployment, service), {}))


def write_cordons(deployment: Deployment, service: str, cordons: Mapping[str, float]) -> None:
    """Replace a service's cordons. They expire unless the autoscaler renews them."""
    cache.set(_build_key(deployment, service), dict(cordons), 60 + 4 * NUMBERS.demand_look_s)


def _build_key(deployment: Deployment, service: str) -> str:
    return f"cordons:{deployment.version_id}:{service}"
