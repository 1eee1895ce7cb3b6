"""Reads the health check that an image brings (HEALTHCHECK), in the form of an ensemble's check.

The node makes these checks itself, as it does those of ensembles: often until the first success, so that dependents
start soon. The engine's own checks are therefore switched off.
"""

from typing import Any, Final

from deployments.ensemble.model import KEEP
from workers.docker.rules.documents import Config, ImageCheck

OFF: Final[ImageCheck] = {"Test": ["NONE"]}
SHELL: Final = ("/bin/sh", "-c")
# The engine's default, from which that of ensembles differs.
TIMEOUT_NS: Final = 30_000_000_000
TIMES: Final = {"Interval": "interval", "StartPeriod": "start_period", "StartInterval": "start_interval"}


def parse_image_healthcheck(config: Config) -> dict[str, Any] | None:
    """Return the check of an image from its `Config`, or None if it has none. It never ends a workload."""
    check = config.get("Healthcheck") or {}
    kind, *words = check.get("Test") or ["NONE"]
    if kind == "CMD-SHELL":
        words = [*(config.get("Shell") or SHELL), *words]
    elif kind != "CMD":
        return None
    if not words:
        return None
    healthcheck = {"type": "command", "exec": words, "timeout": check.get("Timeout") or TIMEOUT_NS}
    healthcheck |= {
        ensemble_key: duration
        for engine_key, ensemble_key in TIMES.items()
        if (duration := check.get(engine_key))
    }
    if check.get("Retries"):
        healthcheck["retries"] = check["Retries"]
    return healthcheck | {"on_unhealthy": KEEP}
