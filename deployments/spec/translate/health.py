"""Translate health checks and their timings."""

from __future__ import annotations

from typing import Any

from capabilities.config.numbers import NUMBERS
from deployments.spec.ensemble import units
from deployments.spec.ensemble.members.healthcheck import MAX_START_PERIOD_S, RETRIES_MAX
from deployments.spec.ensemble.model import KEEP
from deployments.spec.ensemble.text.tree import Scalar
from deployments.spec.translate import members
from deployments.spec.translate.notes import Section, words

# The default of compose, from which that of ensembles differs.
COMPOSE_TIMEOUT_S = 30
_LONGEST_S = {
    "interval": 86_400.0,
    "timeout": NUMBERS.health_timeout_max_s,
    "start_period": MAX_START_PERIOD_S,
    "start_interval": MAX_START_PERIOD_S,
}


def read_health(service: Section) -> dict[str, Any] | None:
    """Return the health check in the form of the ensemble, or None if the image's own one counts."""
    check = service.part("healthcheck")
    if check is None:
        return None
    command = _command(check)
    if check.true("disable") or command == []:
        check.taken |= {"interval", "timeout", "retries", "start_period", "start_interval"}
        return {"type": "none"}
    found: dict[str, Any] = {"type": "image"} if command is None else {"type": "command", "exec": command}
    for key in ("interval", "timeout", "start_period", "start_interval"):
        if text := _duration(check, key):
            found[key] = text
    if command is not None:
        found.setdefault("timeout", f"{COMPOSE_TIMEOUT_S}s")
    # In compose a failing check ends nothing: the service is unhealthy, and its dependents go on waiting.
    found["on_unhealthy"] = KEEP
    retries = check.text("retries")
    if retries.isascii() and retries.isdigit() and len(retries) < 10 and 1 <= int(retries) <= RETRIES_MAX:
        found["retries"] = int(retries)
    elif retries and retries != "0":
        check.lost("retries", f"{retries[:20]!r} is no number from 1 to {RETRIES_MAX}")
    check.rest(known=members.HEALTHCHECK)
    return None if found == {"type": "image", "on_unhealthy": KEEP} else found


def _command(check: Section) -> list[str] | None:
    """Return the words of the test, none if there is no check, or None if the image's own test counts."""
    test = check.take("test")
    if test is None:
        return None
    if isinstance(test, Scalar):
        given = ["NONE"] if test.text == "NONE" else ["CMD-SHELL", test.text]
    else:
        given = words(test) or []
    if given[:1] not in (["CMD"], ["CMD-SHELL"], ["NONE"]):
        check.lost("test", "a test that begins with none of CMD, CMD-SHELL and NONE")
        return None
    command = ["sh", "-c", " ".join(given[1:])] if given[0] == "CMD-SHELL" else given[1:]
    if given[0] != "NONE" and not all(word.strip() for word in command):
        check.lost("test", "a command with an empty word", "write it as one text for the shell")
        return None
    return command if given[0] != "NONE" else []


def duration_ns(text: str) -> int | None:
    """Return a duration of compose in nanoseconds, or None for other text."""
    try:
        return units.duration_ns(text)
    except units.UnitFault:
        return None


def _duration(check: Section, key: str) -> str:
    text = check.text(key)
    if text in ("", "0", "0s"):
        return ""
    found = duration_ns(text)
    longest = _LONGEST_S[key]
    if not found:
        check.lost(key, f"{text[:40]!r} is no duration", "such as 30s or 1m30s")
        return ""
    if found > longest * 1e9:
        check.lost(key, f"{text[:40]} is too long: it is {longest:g}s here")
        return f"{longest:g}s"
    return text
