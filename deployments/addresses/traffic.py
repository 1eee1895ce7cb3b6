"""The traffic through the site to services: their last use, their load, and the sums of their requests.

Web processes write these beside their requests (`dmsweb.addresses.meter`). Use and load matter for seconds, and are in
the cache.
"""

from collections.abc import Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Final, NamedTuple

from django.core.cache import cache
from django.db import IntegrityError, transaction
from django.db.models import F, Max, Sum
from django.db.models.functions import Greatest

from capabilities.models import Identity
from deployments.addresses.services import list_visible_service_tokens
from deployments.models import Deployment, TrafficHour
from deployments.rules.hours import truncate_to_hour

# Each process adds its requests in flight once in this time. The load is the mean of so many intervals.
INTERVAL_S, INTERVALS = 2, 3
USE_KEPT_S: Final = 86_400
SHOWN: Final = timedelta(days=1)


class TrafficKey(NamedTuple):
    """A service, and the key of the token with which it is called, if any."""

    deployment_id: str
    service: str
    token_key: str = ""


@dataclass(slots=True)
class RequestStats:
    """The figures of some requests. `TrafficHour` explains them."""

    requests: int = 0
    refused: int = 0
    failed: int = 0
    total_s: float = 0.0
    longest_s: float = 0.0

    def add(self, more: RequestStats) -> None:
        """Count further requests."""
        self.requests += more.requests
        self.refused += more.refused
        self.failed += more.failed
        self.total_s += more.total_s
        self.longest_s = max(self.longest_s, more.longest_s)

    @property
    def mean_s(self) -> float:
        """The mean time of a request."""
        return self.total_s / max(self.requests, 1)


def record_deployment_uses(deployment_ids: Collection[str], now: datetime) -> None:
    """Note that somebody uses these deployments."""
    cache.set_many({f"used:{key}": now.timestamp() for key in deployment_ids}, USE_KEPT_S)


def load_last_uses(deployment_ids: Collection[str]) -> dict[str, datetime]:
    """Return the last use of each of these deployments that has had one lately."""
    times = cache.get_many(f"used:{key}" for key in deployment_ids)
    return {key.removeprefix("used:"): datetime.fromtimestamp(at, UTC) for key, at in times.items()}


def _format_load_key(deployment_id: str, service: str, now: datetime, back: int = 0) -> str:
    return f"load:{deployment_id}:{service}:{int(now.timestamp() // INTERVAL_S) - back}"


def record_service_load(deployment_id: str, service: str, in_flight: float, now: datetime) -> None:
    """Add the mean number of requests that one process has had in flight since its last call."""
    key, thousandths = _format_load_key(deployment_id, service, now), round(in_flight * 1_000)
    if not cache.add(key, thousandths, 10 * INTERVAL_S):
        with suppress(ValueError):  # the cache has just lost it
            cache.incr(key, thousandths)


def read_requests_in_flight(deployment_id: str, service: str, now: datetime) -> float:
    """Return the mean number of requests that a service has had in flight in the last seconds."""
    keys = [_format_load_key(deployment_id, service, now, back) for back in range(1, INTERVALS + 1)]
    # One long request would otherwise count as 1.001 now and then, and keep a second copy.
    return round(float(sum(cache.get_many(keys).values())) / 1_000 / INTERVALS, 1)


def mark_instances_busy(instance_ids: Collection[str]) -> None:
    """Note that these instances have open requests. The mark expires, so a killed web process leaves none behind."""
    if instance_ids:
        cache.set_many({f"busy:{key}": True for key in instance_ids}, 5 * INTERVAL_S)


def find_busy_instances(instance_ids: Collection[str]) -> set[str]:
    """Return those of the instances that have had an open request in the last seconds."""
    return {key.removeprefix("busy:") for key in cache.get_many([f"busy:{key}" for key in instance_ids])}


def record_traffic(counted: Mapping[TrafficKey, RequestStats], now: datetime) -> None:
    """Add requests to the rows of this hour."""
    for caller, sums in counted.items():
        with suppress(IntegrityError), transaction.atomic():  # its deployment may be gone by now
            row, _ = TrafficHour.objects.get_or_create(hour=truncate_to_hour(now), **caller._asdict())
            TrafficHour.objects.filter(pk=row.pk).update(
                requests=F("requests") + sums.requests,
                refused=F("refused") + sums.refused,
                failed=F("failed") + sums.failed,
                total_s=F("total_s") + sums.total_s,
                longest_s=Greatest("longest_s", sums.longest_s),
            )


@dataclass(frozen=True, slots=True)
class ServiceTraffic:
    """The requests of one service: all, and those of each caller by the words for it."""

    whole: RequestStats
    callers: dict[str, RequestStats]


def summarize_traffic(identity: Identity, deployment: Deployment, now: datetime) -> dict[str, ServiceTraffic]:
    """Return the last day's requests of each service. Only tokens that the person may list stand apart."""
    names = {"": "Without a token"} | {
        token.key: f"{token.name or token.identity} ({token.key})"
        for token in list_visible_service_tokens(identity, deployment, now)
    }
    rows = TrafficHour.objects.filter(deployment=deployment, hour__gte=truncate_to_hour(now - SHOWN))
    grouped = rows.order_by("service", "token_key").values_list("service", "token_key")
    services: dict[str, ServiceTraffic] = {}
    for service, token_key, *figures in grouped.annotate(
        Sum("requests"), Sum("refused"), Sum("failed"), Sum("total_s"), Max("longest_s")
    ):
        traffic = services.setdefault(service, ServiceTraffic(RequestStats(), {}))
        traffic.whole.add(sums := RequestStats(*figures))
        traffic.callers.setdefault(names.get(token_key, "Other and ended tokens"), RequestStats()).add(sums)
    return services
