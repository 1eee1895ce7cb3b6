"""Translate restart policies: `restart` and `deploy.restart_policy`."""

import re
from dataclasses import dataclass, field
from typing import Any

from deployments.compose.health import parse_compose_duration_ns
from deployments.compose.notes import ComposeSection
from deployments.ensemble.fields.lifetime import MAX_RESTARTS, MAX_RETRY
from deployments.ensemble.model import MAY_COMPLETE

_POLICY = re.compile(r"(no|always|unless-stopped|on-failure)(?::([0-9]{1,9}))?")
_CONDITIONS = {"none": "no", "on-failure": "on-failure", "any": "always", "": "always"}


@dataclass(slots=True)
class ComposeRestartPolicy:
    """A restart policy: `policy` is no, always or on-failure; `max` None means no limit."""

    policy: str = "no"
    max: int | None = None
    timings: dict[str, str] = field(default_factory=dict)

    def to_execution_fields(self) -> dict[str, str]:
        """Return the members of a service's execution. Under some policies exit code 0 completes the service."""
        return {"restart_policy": self.policy} if self.policy in MAY_COMPLETE else {}

    def to_service_fields(self) -> dict[str, Any]:
        """Return the members of a service's allocation."""
        if self.policy == "no":
            return {"failure_recovery": "stay_down"}
        max_restarts = MAX_RESTARTS if self.max is None else min(self.max, MAX_RESTARTS)
        return {"failure_recovery": "one_for_one", "restart": {"max": max_restarts} | self.timings}

    def to_task_fields(self) -> dict[str, Any]:
        """Return the members of a task's allocation."""
        if self.policy == "no":
            return {}
        return {"retry": MAX_RETRY if self.max is None else min(self.max, MAX_RETRY)}


def read_restarts(service: ComposeSection, deploy: ComposeSection | None) -> ComposeRestartPolicy:
    """Return the policy. The one in `deploy` overrides `restart`, as in swarm."""
    restarts = ComposeRestartPolicy()
    text = service.read_text("restart")
    if text in ("false", "False"):
        text = "no"
    if match := _POLICY.fullmatch(text):
        restarts.policy = match[1]
        if match[2]:
            restarts.max = int(match[2])
    elif text:
        service.record_error(
            "restart", f"{text[:40]!r} is no policy", "no, always, on-failure[:n] or unless-stopped"
        )
    policy = deploy.read_section("restart_policy") if deploy else None
    if policy is not None:
        _apply_deploy_policy(policy, restarts)
    if restarts.policy == "unless-stopped":
        restarts.policy = "always"
    return restarts


def _apply_deploy_policy(policy: ComposeSection, restarts: ComposeRestartPolicy) -> None:
    condition = policy.read_text("condition")
    if condition in _CONDITIONS:
        restarts.policy = _CONDITIONS[condition]
    else:
        policy.record_error("condition", f"{condition[:40]!r} is no condition", "none, on-failure or any")
    attempts = policy.read_text("max_attempts")
    if attempts.isascii() and attempts.isdigit():
        restarts.max = int(attempts[:9])
    elif attempts:
        policy.record_error("max_attempts", f"{attempts[:20]!r} is no number")
    for key, ours in (("delay", "backoff"), ("window", "within")):
        text = policy.read_text(key)
        if not text or text in ("0", "0s"):
            continue
        length = parse_compose_duration_ns(text)
        if not length:
            policy.record_error(key, f"{text[:40]!r} is no duration", "such as 5s")
            continue
        restarts.timings[ours] = text
        if ours == "backoff" and length > 60 * 10**9:
            restarts.timings["backoff_max"] = text
    policy.report_unread_fields()
