"""Read the health check of an allocation: what it requests, which answer it expects, and how often."""

from __future__ import annotations

import re

from capabilities.rules.numbers import NUMBERS
from deployments.spec.ensemble import fragments
from deployments.spec.ensemble.members.endpoint import MAX_PORT, EndpointFault, http_endpoint, own_names
from deployments.spec.ensemble.members.fields import Fields, Shape, read_duration
from deployments.spec.ensemble.model import (
    CHECKS,
    END,
    EXPECTATIONS,
    IMAGE,
    KEEP,
    NONE,
    ON_UNHEALTHY,
    RETRIES_MAX,
    HealthcheckSpec,
)
from deployments.spec.ensemble.problems import join
from deployments.spec.ensemble.text.tree import Sequence

STATUS = re.compile(r"[1-5](?:xx|[0-9][0-9])")
MAX_RETRIES = RETRIES_MAX
MAX_START_PERIOD_S = 86_400.0
# The start period of a virtual machine: with an emulated processor, a large system boots for minutes.
BOOT_NS = 300 * 10**9
# The original's files say `string` and leave the rest to the kind of check.
_COMPARISONS = ("string", *EXPECTATIONS)

ANSWER: fragments.Schema = {
    "type": fragments.one_of(_COMPARISONS, "how it is compared"),
    "value": fragments.ANY_TEXT,
}
MEMBERS: fragments.Schema = {
    "type": fragments.one_of(CHECKS, "kind of check"),
    "exec": fragments.items(fragments.TEXT, "command: run inside; it succeeds with exit code 0"),
    "endpoint": fragments.text("http: the path, or the URL of the allocation itself, to get"),
    "port": {"type": "integer", "minimum": 1, "maximum": MAX_PORT, "description": "tcp, http: port"},
    "status": {
        "description": "http: the status that is well, such as 200 or 2xx (the default)",
        "anyOf": [{"type": "integer", "minimum": 100, "maximum": 599}, fragments.text("", STATUS.pattern)],
    },
    "response": fragments.members(ANSWER, "what the answer holds"),
    "interval": fragments.duration("from one check to the next"),
    "timeout": fragments.duration("how long an answer may take"),
    "retries": fragments.COUNT | {"minimum": 1, "description": "failures in a row that make it unhealthy"},
    "start_period": fragments.duration("failures do not count for so long, unless it was healthy before"),
    "start_interval": fragments.duration("from one check to the next until it is healthy; default: about 1s"),
    "on_unhealthy": fragments.one_of(
        ON_UNHEALTHY, "end it, or keep it and only say so; default: end, with type image keep"
    ),
}
SCHEMA = fragments.members(MEMBERS, "how to see that it works", "type")
HEALTHCHECK = Shape(
    "healthcheck",
    MEMBERS.keys(),
    hints={"test": "compose's word: write `type: command` and `exec: [..]`"},
)
RESPONSE = Shape("response", ANSWER.keys())
# Which members belong to which kind of check.
_ASKED = {
    "command": ("exec", "response"),
    "http": ("endpoint", "port", "status", "response"),
    "tcp": ("port", "response"),
    IMAGE: (),
    NONE: (),
}


def read_healthcheck(top: Fields, *, name: str, dns_name: str, executor: str) -> HealthcheckSpec | None:
    """Return the health check of the allocation, or None if it has none."""
    check = top.child("healthcheck", HEALTHCHECK)
    if check is None:
        return None
    kind = check.choice("type", CHECKS, "", required=f"one of: {', '.join(CHECKS)}")
    _warn_of_other_kinds(check, kind)
    if kind in ("http", "tcp") and executor == "process":
        check.error(
            "type",
            f"a process has no network of its own, so that no {kind} check reaches it",
            "use type command, which runs inside its sandbox",
        )
    if kind in ("command", "tcp") and executor == "vm":
        why = "runs inside, where no node can look" if kind == "command" else "always succeeds for a vm"
        check.error("type", f"a {kind} check {why}", "use type http")
    if kind == IMAGE and executor not in ("docker", ""):
        check.error(
            "type", f"a {executor} has no image", "use type http" if executor == "vm" else "use type command"
        )
    response = check.child("response", RESPONSE)
    start_period = read_duration(check, "start_period", zero=True, most_s=MAX_START_PERIOD_S)
    # In V1 JSON a missing period is one of 0.
    boots = executor == "vm" and start_period is None and not check.context.canonical
    return HealthcheckSpec(
        type=kind,
        exec=_words(check, kind),
        endpoint=check.text("endpoint", required="the path, or the URL, to get" if kind == "http" else ""),
        port=_port(check, kind, name, dns_name),
        status=_status(check),
        response_type=_expectation(response),
        response_value=response.text("value", may_be_empty=True) if response else "",
        interval_ns=_interval(check),
        timeout_ns=read_duration(check, "timeout", most_s=NUMBERS.health_timeout_max_s) or 0,
        retries=check.integer("retries", 1, MAX_RETRIES),
        start_period_ns=BOOT_NS if boots else start_period or 0,
        start_interval_ns=read_duration(check, "start_interval", most_s=MAX_START_PERIOD_S) or 0,
        on_unhealthy=check.choice("on_unhealthy", ON_UNHEALTHY, KEEP if kind == IMAGE else END),
    )


def _warn_of_other_kinds(check: Fields, kind: str) -> None:
    """Warn of members that only another kind of check has."""
    known = {member for members in _ASKED.values() for member in members}
    if kind == NONE:
        known = set(MEMBERS) - {"type"}
    for member in sorted(known - set(_ASKED.get(kind, known)) & check.items.keys()):
        if check.find(member) is not None:
            mark = check.node.mark_of(member)
            others = [other for other, members in _ASKED.items() if member in members]
            hint = f"remove it, or use type {others[0]}" if others else "remove it"
            check.report.warn(join(check.path, member), mark, f"a {kind} check has no `{member}`", hint)


def _words(check: Fields, kind: str) -> tuple[str, ...]:
    example = 'such as ["curl", "-s", "localhost"]'
    words = check.texts("exec", required=example if kind == "command" else "")
    given = check.find("exec")
    if kind == "command" and isinstance(given, Sequence) and not given.items:
        check.error("exec", "must hold the command", example)
    return words


def _port(check: Fields, kind: str, name: str, dns_name: str) -> int:
    port = check.integer("port", 1, MAX_PORT, required="the port that listens" if kind == "tcp" else "")
    node = check.find("endpoint")
    text = getattr(node, "text", "")
    if kind == "http" and text.strip():
        try:
            http_endpoint(text, port, own_names(name, dns_name))
        except EndpointFault as fault:
            check.error("endpoint", str(fault), fault.hint)
    return port


def _status(check: Fields) -> str:
    status = check.text("status").lower()
    if status and not STATUS.fullmatch(status):
        check.error("status", f"{status[:20]!r} is no HTTP status", "such as 200, 204 or 2xx")
        return ""
    return status


def _expectation(response: Fields | None) -> str:
    return "" if response is None else response.choice("type", _COMPARISONS, "")


def _interval(check: Fields) -> int:
    interval = read_duration(check, "interval") or 0
    least_s = NUMBERS.health_interval_min_s
    if 0 < interval < least_s * 1e9:
        mark = check.items["interval"].mark
        message = f"shorter than {least_s:g}s; it is checked every {least_s:g}s"
        check.report.warn(join(check.path, "interval"), mark, message, f"write {least_s:g}s or longer")
    return interval
