"""When an ensemble runs, and how often an allocation may be restarted."""

from collections.abc import Callable
from dataclasses import dataclass, replace
from enum import StrEnum
from functools import partial
from typing import ClassVar, Final, Self

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.ensemble.choices import IfMissed, IfRunning
from deployments.ensemble.fields import field_types
from deployments.ensemble.fields.reader import FieldReader
from deployments.ensemble.fields.records import FieldType, Spec, declare_field
from deployments.ensemble.problems import join_field_path
from deployments.ensemble.text.tree import Scalar
from node.periodic.hours import WeeklyHours
from node.periodic.rules import Recurrence, parse_time_zone

MAX_RESTARTS: Final = 1_000_000
MAX_RETRY: Final = 1_000
_pause = partial(field_types.duration_with_default, example="10s or 5m")
SLEEP_AFTER, NEVER = "sleep_after", "never"
_IDLE_TIME: Final = field_types.optional_duration("a time such as 30m, or never", max_s=366 * 86_400)


def _read_idle_time(reader: FieldReader, key: str) -> int | None:
    node = reader.find(key)
    return 0 if isinstance(node, Scalar) and node.text == NEVER else _IDLE_TIME.read(reader, key)


# None leaves the time to the site, and 0 means never.
IDLE_TIME: Final = replace(
    _IDLE_TIME, read=_read_idle_time, schema={"anyOf": [_IDLE_TIME.schema, {"enum": [NEVER]}]}
)


@dataclass(frozen=True)
class RestartSpec(Spec):
    """The limit of restarts: at most `max` within a time, with a pause before each that doubles up to the longest."""

    WHAT = "restart"
    HINTS: ClassVar = {"policy": "`restart` limits how often; `failure_recovery` decides whether to restart"}

    max: int = declare_field(
        field_types.number(0, MAX_RESTARTS, default=NUMBERS.allocation_restarts_max),
        "the maximum number of restarts in `within`; after that, `escalation_strategy` applies",
        always=True,
    )
    within_ns: int = declare_field(
        _pause(
            "the time window in which restarts are counted", default_s=NUMBERS.allocation_restarts_within_s
        ),
        key="within",
        always=True,
    )
    backoff_ns: int = declare_field(
        _pause(
            "the delay before the first restart, which doubles each time",
            zero=True,
            default_s=NUMBERS.allocation_backoff_s,
        ),
        key="backoff",
        always=True,
    )
    backoff_max_ns: int = declare_field(
        _pause("the maximum delay before a restart", zero=True, default_s=NUMBERS.allocation_backoff_max_s),
        key="backoff_max",
        always=True,
    )

    def check_and_normalize(self, reader: FieldReader) -> Self:
        if self.backoff_max_ns >= self.backoff_ns:
            return self
        unreadable = any(
            error.path == join_field_path(reader.path, "backoff_max") for error in reader.report.errors
        )
        if reader.find("backoff_max") and not unreadable:
            reader.error(
                "backoff_max", "backoff_max is shorter than backoff", "the longest pause, such as 1m"
            )
        return replace(self, backoff_max_ns=self.backoff_ns)

    @property
    def within_s(self) -> float:
        """The time within which at most `max` restarts are allowed."""
        return self.within_ns / 1e9

    @property
    def backoff_s(self) -> float:
        """The first pause."""
        return self.backoff_ns / 1e9

    @property
    def backoff_max_s(self) -> float:
        """The longest pause."""
        return self.backoff_max_ns / 1e9


def _make_parsed_text_type(parse: Callable[[str], object]) -> FieldType[str]:
    def read(reader: FieldReader, key: str) -> str:
        text = reader.read_text(key)
        try:
            if text.strip():
                parse(text)
        except Refusal as refusal:
            reader.error(key, refusal.detail, refusal.hint)
        return text

    return replace(field_types.text(), read=read)


def _make_enum_type[Choice: StrEnum](default: Choice) -> FieldType[Choice]:
    kind = type(default)
    word = field_types.choice_with_default(tuple(map(str, kind)), str(default))
    return FieldType(
        word.schema,
        default,
        lambda reader, key: kind(word.read(reader, key)),
        lambda value: kind(str(value)),
        str,
    )


@dataclass(frozen=True)
class Timing(Spec):
    """When an ensemble runs: anew at the times of a `schedule`, or during `hours`. These are members of its root."""

    schedule: str = declare_field(
        _make_parsed_text_type(Recurrence.parse),
        'start a new run at these times: a cron expression, or an interval such as "every 1h"',
    )
    hours: str = declare_field(
        _make_parsed_text_type(WeeklyHours.parse),
        'run its services only in these hours, such as "mon-fri 08:00-18:00"',
    )
    time_zone: str = declare_field(
        _make_parsed_text_type(parse_time_zone),
        "the time zone of `schedule` and `hours`, such as Europe/Berlin; default: UTC",
    )
    if_running: IfRunning = declare_field(
        _make_enum_type(IfRunning.SKIP), "what to do if a run is due while the previous run is still going"
    )
    if_missed: IfMissed = declare_field(
        _make_enum_type(IfMissed.ONCE), "what to do with runs that were due while the site was down"
    )
