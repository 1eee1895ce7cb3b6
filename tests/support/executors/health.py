"""Run a health check against a real container."""

from typing import Any

from deployments.ensemble.model import HealthcheckSpec
from tests.integration.docker_rig import Rig
from workers.runner.health.checks import HealthCheckResult, HealthCheckTarget, run_health_check

LIMIT_S = 20.0  # of one question here: a loaded machine answers late, a hostile one never
SERVE = 'mkdir /tmp/w && cd /tmp/w && echo "$BODY" > health && exec httpd -f -p 8080 -h /tmp/w'


def check_health_once(
    rig: Rig, execution_id: str, timeout_s: float = LIMIT_S, **check: Any
) -> HealthCheckResult:
    """Ask the container once."""
    spec = HealthcheckSpec(**check)
    address = rig.docker.inspect(execution_id).priv_addr
    return run_health_check(
        HealthCheckTarget(execution_id, "a", "web", spec), rig.docker, address, timeout_s=timeout_s
    )
