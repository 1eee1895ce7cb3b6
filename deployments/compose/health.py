"""Translate health checks and their timings."""

from typing import Any

from capabilities.config.numbers import NUMBERS
from capabilities.rules import units
from deployments.compose import compose_fields
from deployments.compose.notes import ComposeSection, extract_text_list
from deployments.ensemble.fields.healthcheck import MAX_START_PERIOD_S, RETRIES_MAX
from deployments.ensemble.model import KEEP
from deployments.ensemble.text.tree import Scalar

# The default of compose, from which that of ensembles differs.
COMPOSE_TIMEOUT_S = 30
_LONGEST_S = {
    "interval": 86_400.0,
    "timeout": NUMBERS.health_timeout_max_s,
    "start_period": MAX_START_PERIOD_S,
    "start_interval": MAX_START_PERIOD_S,
}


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
