"""The settings of a node's logging, validated as a whole, with every fault at once."""

import logging
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any, Final
from urllib.parse import urlsplit

from capabilities.rules.refusal import Reason, Refusal

LEVELS: Final = {
    "debug": logging.DEBUG,
    "info": logging.INFO,
    "warn": logging.WARNING,
    "warning": logging.WARNING,
    "error": logging.ERROR,
    "critical": logging.CRITICAL,
    "fatal": logging.CRITICAL,
}
INTERVAL_MAX_S: Final = 3_600
URL_MAX: Final = 500
KEY_MAX: Final = 1_000
# An OTLP server has an address for each kind of data. `apm_url` names one of them, or the server for both.
LINES: Final = "/v1/logs"
TRACES: Final = "/v1/traces"


@dataclass(frozen=True, slots=True)
class LoggerConfig:
    """The logging settings of a node. `api_key` is not encrypted here: never show or log it.

    `apm_lines_only`: an earlier release stored `apm_url`, which got log lines but no traces there.
    """

    level: str = "info"
    interval_s: int = 5
    url: str = ""
    elastic_enabled: bool = False
    apm_url: str = ""
    api_key: str = ""
    apm_lines_only: bool = False

    @property
    def target(self) -> str:
        """The URL to which lines are sent; empty for none."""
        return f"{self.url.rstrip('/')}/_bulk" if self.elastic_enabled else self._build_apm_url(LINES, TRACES)

    @property
    def traces(self) -> str:
        """The URL to which traces are sent; empty for none."""
        return "" if self.apm_lines_only else self._build_apm_url(TRACES, LINES)

    def _build_apm_url(self, kind: str, other: str) -> str:
        if not self.apm_url or self.apm_url.endswith(other):
            return ""
        return self.apm_url if self.apm_url.endswith(kind) else f"{self.apm_url.rstrip('/')}{kind}"

    @property
    def otlp(self) -> bool:
        """Whether the target speaks OTLP; otherwise it takes Elasticsearch's bulk requests."""
        return not self.elastic_enabled

    def with_changes(self, changes: Mapping[str, Any]) -> LoggerConfig:
        """Return the settings with the changes in `changes`; None keeps a value. Raise Refusal with every fault."""
        new = replace(self, **{name: value for name, value in changes.items() if value is not None})
        lines_only = self.apm_lines_only and changes.get("apm_url") is None
        new = replace(new, level=str(new.level).strip().lower(), apm_lines_only=lines_only)
        errors = list(_list_config_errors(new))
        if errors:
            raise Refusal(
                "invalid_request",
                "; ".join(f"{error.path}: {error.message}" for error in errors),
                hint=errors[0].hint,
                reasons=tuple(errors),
            )
        return new


def _list_config_errors(config: LoggerConfig) -> list[Reason]:
    errors = []
    if config.level not in LEVELS:
        errors.append(
            _build_reason("level", f"{config.level[:40]!r} is not a log level", "one of " + ", ".join(LEVELS))
        )
    if not 1 <= config.interval_s <= INTERVAL_MAX_S:
        errors.append(
            _build_reason(
                "interval", f"{config.interval_s} s is out of bounds", f"1 to {INTERVAL_MAX_S} seconds"
            )
        )
    for name, url in (("url", config.url), ("apm_url", config.apm_url)):
        if url and (reason := _describe_url_problem(url)):
            errors.append(_build_reason(name, reason, "such as https://logs.example.org:9200/dms"))
    if config.elastic_enabled and not config.url:
        errors.append(_build_reason("url", "elastic_enabled needs a url", "the index that takes lines"))
    if config.elastic_enabled and config.apm_url.endswith(LINES):
        errors.append(
            _build_reason(
                "apm_url",
                f"log lines go to one target: url with elastic_enabled, or an apm_url with {LINES}",
                f'end apm_url with {TRACES}, or set it to ""',
            )
        )
    if len(config.api_key) > KEY_MAX or not config.api_key.isprintable() or not config.api_key.isascii():
        errors.append(
            _build_reason("api_key", "it cannot be sent in a header", f"up to {KEY_MAX} plain characters")
        )
    return errors


def _describe_url_problem(url: str) -> str:
    if len(url) > URL_MAX or not url.isprintable() or " " in url:
        return "it is not an address"
    try:
        parts = urlsplit(url)
        _ = parts.port
    except ValueError as error:
        return str(error)
    if parts.scheme not in {"http", "https"} or not parts.hostname:
        return "it must begin with http:// or https:// and name a host"
    if parts.username or parts.password:
        return "it must hold no password: give api_key"
    if parts.query or parts.fragment:
        return "it must end with its path"
    return ""


def _build_reason(path: str, message: str, hint: str) -> Reason:
    return Reason("invalid", message, path, hint=hint)
