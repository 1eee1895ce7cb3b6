"""The health check of an allocation: what it requests, which answer it expects, and how often."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Any, ClassVar, Final, Self

from capabilities.config.numbers import NUMBERS
from deployments.spec.ensemble import fragments
from deployments.spec.ensemble.members import forms
from deployments.spec.ensemble.members.endpoint import MAX_PORT, EndpointFault, http_endpoint, own_names
from deployments.spec.ensemble.members.fields import Fields, Within
from deployments.spec.ensemble.members.records import Form, Spec, member
from deployments.spec.ensemble.problems import join
from deployments.spec.ensemble.text import tree

# The check that the image brings, with other timings; and no check, even if the image has one.
IMAGE, NONE = "image", "none"
# Whether the node ends an allocation that turns unhealthy, or keeps it.
END, KEEP = "end", "keep"
RETRIES_MAX: Final = 1_000
MAX_START_PERIOD_S: Final = 86_400.0
# The start period of a virtual machine: with an emulated processor, a large system boots for minutes.
BOOT_NS: Final = 300 * 10**9
# The members that belong to each kind of check.
_ASKED: Final = {
    "command": ("exec", "response"),
    "http": ("endpoint", "port", "status", "response"),
    "tcp": ("port", "response"),
    IMAGE: (),
    NONE: (),
}
_STATUS: Final = r"[1-5](?:xx|[0-9][0-9])"
_STATUS_FORM: Final = forms.text(
    forms.Rule(f"(?i){_STATUS}", "such as 200, 204 or 2xx", "is no HTTP status"),
    schema={"anyOf": [{"type": "integer", "minimum": 100, "maximum": 599}, fragments.text("", _STATUS)]},
)


@dataclass(frozen=True)
class Response(Spec):
    """The expected answer. No `type`, or the original's `string`, leaves the comparison to the kind of check.

    An http check then compares the whole body, and the others search for the value.
    """

    WHAT = "response"

    type: str = member(forms.word(("string", "equals", "contains", "starts_with")), "how it is compared")
    value: str = member(forms.ANY_TEXT)


def _response(written: Fields, key: str) -> Response:
    return forms.record(Response).read(written, key) or Response()


@dataclass(frozen=True)
class HealthcheckSpec(Spec):
    """A health check. 0 as `interval_ns`, `timeout_ns` or `retries` means the site's default."""

    WHAT, REQUIRED = "healthcheck", ("type",)
    HINTS: ClassVar = {"test": "compose's word: write `type: command` and `exec: [..]`"}

    type: str = member(forms.word(_ASKED, required=True), "kind of check")
    exec: tuple[str, ...] = member(forms.names(), "command: run inside; it succeeds with exit code 0")
    endpoint: str = member(forms.text(), "http: the path, or the URL of the allocation itself, to get")
    port: int = member(forms.number(1, MAX_PORT), "tcp, http: port")
    status: str = member(_STATUS_FORM, "http: the status that is well, such as 200 or 2xx (the default)")
    response: Response = member(
        Form(Response.schema(), Response(), _response, Response.load), "what the answer holds"
    )
    interval_ns: int = member(forms.period("from one check to the next"), key="interval")
    timeout_ns: int = member(
        forms.period("how long an answer may take", most_s=NUMBERS.health_timeout_max_s), key="timeout"
    )
    retries: int = member(forms.number(1, RETRIES_MAX), "failures in a row that make it unhealthy")
    start_period_ns: int = member(
        forms.period(
            "failures do not count for so long, unless it was healthy before",
            zero=True,
            most_s=MAX_START_PERIOD_S,
        ),
        key="start_period",
    )
    start_interval_ns: int = member(
        forms.period(
            "from one check to the next until it is healthy; default: about 1s", most_s=MAX_START_PERIOD_S
        ),
        key="start_interval",
    )
    on_unhealthy: str = member(
        replace(forms.word((END, KEEP), END), schema={"enum": [END, KEEP]}),
        "end it, or keep it and only say so; default: end, with type image keep",
    )

    def checked(self, written: Fields) -> Self:
        within = written.context.within
        _warn_of_other_kinds(written, self.type)
        _check_executor(written, self.type, within.executor)
        self._check_request(written, within)
        if 0 < self.interval_ns < (least_s := NUMBERS.health_interval_min_s) * 1e9:
            message = f"shorter than {least_s:g}s; it is checked every {least_s:g}s"
            mark = written.items["interval"].mark
            written.report.warn(
                join(written.path, "interval"), mark, message, f"write {least_s:g}s or longer"
            )
        # In V1 JSON a missing period is one of 0.
        boots = within.executor == "vm" and not (written.find("start_period") or written.context.canonical)
        keeps = self.type == IMAGE and not written.find("on_unhealthy")
        return replace(
            self,
            status=self.status.lower(),
            start_period_ns=BOOT_NS if boots else self.start_period_ns,
            on_unhealthy=KEEP if keeps else self.on_unhealthy,
        )

    def _check_request(self, written: Fields, within: Within) -> None:
        if self.type == "command":
            example = 'such as ["curl", "-s", "localhost"]'
            words = written.find("exec", required=example)
            if isinstance(words, tree.Sequence) and not words.items:
                written.error("exec", "must hold the command", example)
        elif self.type == "tcp":
            written.find("port", required="the port that listens")
        elif self.type == "http" and written.find("endpoint", required="the path, or the URL, to get"):
            try:
                if self.endpoint.strip():
                    http_endpoint(self.endpoint, self.port, own_names(within.name, within.dns_name))
            except EndpointFault as fault:
                written.error("endpoint", str(fault), fault.hint)

    def document(self) -> dict[str, Any]:
        """Return the stored check. That of an image has another default, and so always says what happens."""
        return super().document() | ({"on_unhealthy": self.on_unhealthy} if self.type == IMAGE else {})


def _check_executor(written: Fields, kind: str, executor: str) -> None:
    if kind in ("http", "tcp") and executor == "process":
        message = f"a process has no network of its own, so that no {kind} check reaches it"
        written.error("type", message, "use type command, which runs inside its sandbox")
    if kind in ("command", "tcp") and executor == "vm":
        why = "runs inside, where no node can look" if kind == "command" else "always succeeds for a vm"
        written.error("type", f"a {kind} check {why}", "use type http")
    if kind == IMAGE and executor not in ("docker", ""):
        written.error(
            "type", f"a {executor} has no image", f"use type {'http' if executor == 'vm' else 'command'}"
        )


def _warn_of_other_kinds(check: Fields, kind: str) -> None:
    """Warn of members that only another kind of check has."""
    known = {key for keys in _ASKED.values() for key in keys}
    if kind == NONE:
        known = set(HealthcheckSpec.members()) - {"type"}
    for key in sorted(known - set(_ASKED.get(kind, known)) & check.items.keys()):
        if check.find(key) is not None:
            others = [other for other, keys in _ASKED.items() if key in keys]
            hint = f"remove it, or use type {others[0]}" if others else "remove it"
            check.report.warn(
                join(check.path, key), check.node.mark_of(key), f"a {kind} check has no `{key}`", hint
            )
