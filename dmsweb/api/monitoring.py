"""Endpoints for monitoring: /livez, /readyz, and /metrics in the text format of Prometheus."""

from typing import Any

import redis
from django.conf import settings
from django.db import connections
from django.db.utils import Error
from django.http import HttpRequest, HttpResponse, JsonResponse
from django.views.decorators.cache import never_cache
from django.views.decorators.http import require_safe
from drf_spectacular.utils import extend_schema
from prometheus_client.exposition import CONTENT_TYPE_LATEST
from rest_framework.request import Request
from rest_framework.views import APIView

from capabilities.config.numbers import NUMBERS
from capabilities.rules.product import DMS
from dmsweb.database.schema import is_schema_current
from node.broker import create_redis_client
from node.pages.rest_actions import invoke_as_rest_caller
from node.status.behaviors import MetricsResponse

# A running process never loses migrations, so a successful check is not repeated.
_migrated: list[bool] = []


@require_safe
@never_cache
def livez(request: HttpRequest) -> HttpResponse:
    """Say that the process answers."""
    return JsonResponse({"status": "ok"})


@require_safe
@never_cache
def readyz(request: HttpRequest) -> HttpResponse:
    """Say whether the site is ready: status 200, or 503 with the reason of each failed check."""
    checks = {"database": _check_database(), "broker": _check_broker(), "migrations": _check_migrations()}
    ready = all(check["ok"] for check in checks.values())
    return JsonResponse({"ready": ready, "checks": checks}, status=200 if ready else 503)


def _check_database() -> dict[str, Any]:
    for alias in settings.DATABASES:
        try:
            with connections[alias].cursor() as cursor:
                cursor.execute("SELECT 1")
        except Error as error:
            return {"ok": False, "reason": f"database {alias}: {type(error).__name__}"}
    return {"ok": True}


def _check_broker() -> dict[str, Any]:
    try:
        with create_redis_client(NUMBERS.ready_check_timeout_s) as client:
            client.ping()
    except (redis.RedisError, OSError) as error:
        return {"ok": False, "reason": f"broker: {type(error).__name__}"}
    return {"ok": True}


def _check_migrations() -> dict[str, Any]:
    if not _migrated and is_schema_current():
        _migrated.append(True)
    if _migrated:
        return {"ok": True}
    return {"ok": False, "reason": f"the database lacks migrations of this version: restart with {DMS} up"}


PATH = "/dms/node/metrics/get"


class MetricsView(APIView):
    """The metrics of `/dms/node/metrics/get` as plain text."""

    capability = ""  # the behavior checks the capability

    @extend_schema(exclude=True)
    def get(self, request: Request) -> HttpResponse:
        """Return the metrics; a caller without the capability gets a problem document."""
        response = invoke_as_rest_caller(request, PATH, {})
        assert isinstance(response, MetricsResponse)
        return HttpResponse(response.text, content_type=CONTENT_TYPE_LATEST)
