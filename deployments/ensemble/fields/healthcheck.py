"""The health check of an allocation: what it requests, which answer it expects, and how often."""

from dataclasses import dataclass, replace
from typing import Any, ClassVar, Final, Self

from capabilities.config.numbers import NUMBERS
from deployments.ensemble import schema_fragments
from deployments.ensemble.fields import field_types
from deployments.ensemble.fields.endpoint import (
    MAX_PORT,
    InvalidEndpointError,
    list_own_host_names,
    parse_http_endpoint,
)
from deployments.ensemble.fields.reader import CurrentAllocation, FieldReader
from deployments.ensemble.fields.records import FieldType, Spec, declare_field
from deployments.ensemble.problems import join_field_path
from deployments.ensemble.text import tree
from node.machines.rules.executors import get_abilities

# The check that the image brings, with other timings; and no check, even if the image has one.
IMAGE, NONE = "image", "none"
# Whether the node ends an allocation that turns unhealthy, or keeps it.
END, KEEP = "end", "keep"
RETRIES_MAX: Final = 1_000
MAX_START_PERIOD_S: Final = 86_400.0
# The start period of a virtual machine: with an emulated processor, a large system boots for minutes.
BOOT_NS: Final = 300 * 10**9
# The members that belong to each kind of check.
_FIELDS_BY_TYPE: Final = {
    "command": ("exec", "response"),
    "http": ("endpoint", "port", "status", "response"),
    "tcp": ("port", "response"),
    IMAGE: (),
    NONE: (),
}
_STATUS: Final = r"[1-5](?:xx|[0-9][0-9])"
_STATUS_FORM: Final = field_types.text(
    field_types.TextRule(f"(?i){_STATUS}", "such as 200, 204 or 2xx", "is no HTTP status"),
    schema={
        "anyOf": [
            {"type": "integer", "minimum": 100, "maximum": 599},
            schema_fragments.build_text_schema("", _STATUS),
        ]
    },
)


@dataclass(frozen=True)
class ExpectedResponse(Spec):
    """The expected answer. No `type`, or the original's `string`, leaves the comparison to the kind of check.

    An http check then compares the whole body, and the others search for the value.
    """

    WHAT = "response"

    type: str = declare_field(
        field_types.choice_with_default(("string", "equals", "contains", "starts_with")),
        "how the response is compared with `value`",
    )
    value: str = declare_field(field_types.ANY_TEXT, "the expected text")


def _read_response(reader: FieldReader, key: str) -> ExpectedResponse:
    return field_types.nested_record(ExpectedResponse).read(reader, key) or ExpectedResponse()


@dataclass(frozen=True)
class HealthcheckSpec(Spec):
    """A health check. 0 as `interval_ns`, `timeout_ns` or `retries` means the site's default."""

    WHAT, REQUIRED = "healthcheck", ("type",)
    HINTS: ClassVar = {"test": "compose's word: write `type: command` and `exec: [..]`"}

    type: str = declare_field(
        field_types.choice_with_default(_FIELDS_BY_TYPE, required=True), "kind of check"
    )
    exec: tuple[str, ...] = declare_field(
        field_types.text_list(), "command: the command to run in the workload; exit code 0 means healthy"
    )
    endpoint: str = declare_field(
        field_types.text(), "http: the path to request, or a URL of the allocation itself"
    )
    port: int = declare_field(field_types.number(1, MAX_PORT), "tcp, http: port")
    status: str = declare_field(_STATUS_FORM, "http: the expected status, such as 200 or 2xx (the default)")
    response: ExpectedResponse = declare_field(
        FieldType(ExpectedResponse.build_schema(), ExpectedResponse(), _read_response, ExpectedResponse.load),
        "the expected content of the response",
    )
    interval_ns: int = declare_field(
        field_types.duration_with_default("the time between checks"), key="interval"
    )
    timeout_ns: int = declare_field(
        field_types.duration_with_default("the timeout of one check", max_s=NUMBERS.health_timeout_max_s),
        key="timeout",
    )
    retries: int = declare_field(
        field_types.number(1, RETRIES_MAX), "failures in a row that make it unhealthy"
    )
    start_period_ns: int = declare_field(
        field_types.duration_with_default(
            "the time after the start in which failures do not count, until a check succeeds",
            zero=True,
            max_s=MAX_START_PERIOD_S,
        ),
        key="start_period",
    )
    start_interval_ns: int = declare_field(
        field_types.duration_with_default(
            "the time between checks until the allocation is healthy; default: about 1s",
            max_s=MAX_START_PERIOD_S,
        ),
        key="start_interval",
    )
    on_unhealthy: str = declare_field(
        replace(field_types.choice_with_default((END, KEEP), END), schema={"enum": [END, KEEP]}),
        "end an unhealthy allocation, or keep it running; default: end, but keep with `type: image`",
    )

    def check_and_normalize(self, reader: FieldReader) -> Self:
        within = reader.context.within
        _warn_of_other_kinds(reader, self.type)
        _check_executor(reader, self.type, within.executor)
        self._check_request(reader, within)
        if 0 < self.interval_ns < (min_s := NUMBERS.health_interval_min_s) * 1e9:
            message = f"shorter than {min_s:g}s; it is checked every {min_s:g}s"
            mark = reader.items["interval"].mark
            reader.report.warn(
                join_field_path(reader.path, "interval"), mark, message, f"write {min_s:g}s or longer"
            )
        # In V1 JSON a missing period is one of 0.
        boots = get_abilities(within.executor).boots_guest and not (
            reader.find("start_period") or reader.context.canonical
        )
        keeps = self.type == IMAGE and not reader.find("on_unhealthy")
        return replace(
            self,
            status=self.status.lower(),
            start_period_ns=BOOT_NS if boots else self.start_period_ns,
            on_unhealthy=KEEP if keeps else self.on_unhealthy,
        )

    def _check_request(self, reader: FieldReader, within: CurrentAllocation) -> None:
        if self.type == "command":
            example = 'such as ["curl", "-s", "localhost"]'
            command = reader.find("exec", required=example)
            if isinstance(command, tree.Sequence) and not command.items:
                reader.error("exec", "must hold the command", example)
        elif self.type == "tcp":
            reader.find("port", required="the port that listens")
        elif self.type == "http" and reader.find("endpoint", required="the path, or the URL, to get"):
            try:
                if self.endpoint.strip():
                    parse_http_endpoint(
                        self.endpoint, self.port, list_own_host_names(within.name, within.dns_name)
                    )
            except InvalidEndpointError as error:
                reader.error("endpoint", str(error), error.hint)

    def document(self) -> dict[str, Any]:
        """Return the stored check. That of an image has another default, and so always says what happens."""
        return super().document() | ({"on_unhealthy": self.on_unhealthy} if self.type == IMAGE else {})


def _check_executor(reader: FieldReader, kind: str, executor: str) -> None:
    abilities = get_abilities(executor)
    if kind in ("http", "tcp") and not abilities.has_ports:
        message = f"a process has no network of its own, so that no {kind} check reaches it"
        reader.error("type", message, "use type command, which runs inside its sandbox")
    if (kind == "command" and not abilities.reaches_inside) or (kind == "tcp" and abilities.boots_guest):
        reason = "runs inside, where no node can look" if kind == "command" else "always succeeds for a vm"
        reader.error("type", f"a {kind} check {reason}", "use type http")
    if kind == IMAGE and executor and not abilities.uses_container_images:
        instead = "command" if abilities.reaches_inside else "http"
        reader.error("type", f"a {executor} has no image", f"use type {instead}")


def _warn_of_other_kinds(check: FieldReader, kind: str) -> None:
    """Warn of members that only another kind of check has."""
    specific_fields = {key for keys in _FIELDS_BY_TYPE.values() for key in keys}
    if kind == NONE:
        specific_fields = set(HealthcheckSpec.get_declared_fields()) - {"type"}
    for key in sorted(specific_fields - set(_FIELDS_BY_TYPE.get(kind, specific_fields)) & check.items.keys()):
        if check.find(key) is not None:
            others = [other for other, keys in _FIELDS_BY_TYPE.items() if key in keys]
            hint = f"remove it, or use type {others[0]}" if others else "remove it"
            check.report.warn(
                join_field_path(check.path, key),
                check.node.locate_key(key),
                f"a {kind} check has no `{key}`",
                hint,
            )
