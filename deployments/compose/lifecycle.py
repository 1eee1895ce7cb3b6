"""Translate the health checks, restart policies and update settings of a service."""

import re
from dataclasses import dataclass, field
from typing import Any

from capabilities.config.numbers import NUMBERS
from capabilities.rules import units
from deployments.compose import compose_fields
from deployments.compose.notes import ComposeSection, extract_text_list
from deployments.compose.yaml_writer import CommentedText
from deployments.ensemble.fields.healthcheck import MAX_START_PERIOD_S, RETRIES_MAX
from deployments.ensemble.fields.lifetime import MAX_RESTARTS, MAX_RETRY
from deployments.ensemble.fields.policies import UpdateSpec
from deployments.ensemble.model import KEEP, MAY_COMPLETE
from deployments.ensemble.text.tree import Scalar

# The default of compose, from which that of ensembles differs.
COMPOSE_TIMEOUT_S = 30
_LONGEST_S = {
    "interval": 86_400.0,
    "timeout": NUMBERS.health_timeout_max_s,
    "start_period": MAX_START_PERIOD_S,
    "start_interval": MAX_START_PERIOD_S,
}

_POLICY = re.compile(r"(no|always|unless-stopped|on-failure)(?::([0-9]{1,9}))?")
_CONDITIONS = {"none": "no", "on-failure": "on-failure", "any": "always", "": "always"}

_FIELDS = frozenset(UpdateSpec.get_declared_fields())


def read_health(service: ComposeSection) -> dict[str, Any] | None:
    """Return the health check in the form of the ensemble, or None if the image's own one counts."""
    check = service.read_section("healthcheck")
    if check is None:
        return None
    command = _read_test_command(check)
    if check.read_flag("disable") or command == []:
        check.taken |= {"interval", "timeout", "retries", "start_period", "start_interval"}
        return {"type": "none"}
    fields: dict[str, Any] = {"type": "image"} if command is None else {"type": "command", "exec": command}
    for key in ("interval", "timeout", "start_period", "start_interval"):
        if text := _read_duration(check, key):
            fields[key] = text
    if command is not None:
        fields.setdefault("timeout", f"{COMPOSE_TIMEOUT_S}s")
    # In compose a failing check ends nothing: the service is unhealthy, and its dependents go on waiting.
    fields["on_unhealthy"] = KEEP
    retries = check.read_text("retries")
    if retries.isascii() and retries.isdigit() and len(retries) < 10 and 1 <= int(retries) <= RETRIES_MAX:
        fields["retries"] = int(retries)
    elif retries and retries != "0":
        check.record_difference("retries", f"{retries[:20]!r} is no number from 1 to {RETRIES_MAX}")
    check.report_unread_fields(known_fields=compose_fields.HEALTHCHECK)
    return None if fields == {"type": "image", "on_unhealthy": KEEP} else fields


def _read_test_command(check: ComposeSection) -> list[str] | None:
    """Return the words of the test, none if there is no check, or None if the image's own test counts."""
    test = check.take("test")
    if test is None:
        return None
    if isinstance(test, Scalar):
        test_words = ["NONE"] if test.text == "NONE" else ["CMD-SHELL", test.text]
    else:
        test_words = extract_text_list(test) or []
    if test_words[:1] not in (["CMD"], ["CMD-SHELL"], ["NONE"]):
        check.record_error("test", "a test that begins with none of CMD, CMD-SHELL and NONE")
        return None
    command = ["sh", "-c", " ".join(test_words[1:])] if test_words[0] == "CMD-SHELL" else test_words[1:]
    if test_words[0] != "NONE" and not all(word.strip() for word in command):
        check.record_difference("test", "a command with an empty word", "write it as one text for the shell")
        return None
    return command if test_words[0] != "NONE" else []


def parse_compose_duration_ns(text: str) -> int | None:
    """Return a duration of compose in nanoseconds, or None for other text."""
    try:
        return units.parse_duration_ns(text)
    except units.InvalidQuantityError:
        return None


def _read_duration(check: ComposeSection, key: str) -> str:
    text = check.read_text(key)
    if text in ("", "0", "0s"):
        return ""
    nanoseconds = parse_compose_duration_ns(text)
    longest = _LONGEST_S[key]
    if not nanoseconds:
        check.record_error(key, f"{text[:40]!r} is no duration", "such as 30s or 1m30s")
        return ""
    if nanoseconds > longest * 1e9:
        check.record_difference(key, f"{text[:40]} is too long: it is {longest:g}s here")
        return f"{longest:g}s"
    return text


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


def read_updates(deploy: ComposeSection | None) -> dict[str, dict[str, str]]:
    """Return the members `update` and `rollback` of an allocation, as far as the service has them."""
    configs: dict[str, dict[str, str]] = {}
    for key in ("update", "rollback"):
        section = deploy.read_section(f"{key}_config") if deploy else None
        if section is None:
            continue
        # Variables make texts of numbers. The parser of ensembles judges the values.
        configs[key] = {
            name: CommentedText(text)
            for name in UpdateSpec.get_declared_fields()
            if (text := section.read_text(name))
        }
        section.report_unread_fields(known_fields=_FIELDS)
    return configs
