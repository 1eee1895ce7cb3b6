"""When something recurs: at the times of a cron line in a time zone, or at an interval."""

from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from itertools import islice, takewhile
from typing import Final
from zoneinfo import ZoneInfo

lazy from cronsim import CronSim, CronSimError

from capabilities.rules import times
from capabilities.rules.refusal import Refusal

TEXT_MAX: Final = 200
FORMS: Final = 'write minute, hour, day, month and weekday, as in "0 3 * * *"; or @daily; or "every 90m"'
_NICKNAMES: Final = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}
_UNITS: Final = (("day", 86_400), ("hour", 3_600), ("minute", 60), ("second", 1))
_INTERVAL_MAX_S: Final = 366 * 86_400
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)


def parse_time_zone(name: str) -> ZoneInfo:
    """Return the time zone; raise Refusal `invalid_time_zone` if there is none of that name."""
    try:
        return ZoneInfo(name)
    except KeyError, ValueError, OSError:
        raise Refusal(
            "invalid_time_zone",
            f"{name[:60]!r} is not a time zone",
            hint="write a name such as Europe/Berlin or UTC",
        ) from None


@dataclass(frozen=True, slots=True)
class Recurrence:
    """A cron line, or else an interval. Store `text` and `zone`; `parse` reads them again.

    Summer time is as in Debian's cron: a fixed time that the clock skips is due right after the gap, and one that the
    clock repeats is due once. An interval is due at its multiples since 1970, so "every 1h" is on the full hour of UTC.
    """

    cron: str = ""
    every_s: int = 0
    zone: str = "UTC"

    @classmethod
    def parse(cls, text: str, zone: str = "") -> Recurrence:
        """Read "0 3 * * *", "@daily" or "every 1h"; raise Refusal `invalid_schedule` or `invalid_time_zone`."""
        zone = parse_time_zone(zone or "UTC").key
        words = text.lower().split()
        if len(text) > TEXT_MAX or not words or not "".join(words).isascii():
            raise _build_schedule_refusal(text, "it is no cron line and no interval")
        if words[0] in ("every", "@every"):
            return cls(every_s=_parse_interval(text, "".join(words[1:])), zone=zone)
        line = " ".join(words)
        line = _NICKNAMES.get(line, line)
        if (count := len(line.split())) != 5:
            raise _build_schedule_refusal(text, f"a cron line has 5 fields, and this has {count}")
        try:
            first = next(_parse_cron(line, _EPOCH), None)
        except ValueError as error:
            raise _build_schedule_refusal(text, f"it has a {str(error).lower()}") from None
        if first is None:
            raise _build_schedule_refusal(text, "that day never comes")
        return cls(cron=line, zone=zone)

    @property
    def text(self) -> str:
        """The form that `parse` reads."""
        return self.cron or "every " + "".join(
            f"{count}{unit[0]}" for count, unit in _split_into_units(self.every_s)
        )

    @property
    def words(self) -> str:
        """A phrase for people: "At 03:00 every day (Europe/Berlin)", "Every 2 hours"."""
        if self.cron:
            return f"{_parse_cron(self.cron, _EPOCH).explain()} ({self.zone})"
        parts = _split_into_units(self.every_s)
        if len(parts) == 1 and parts[0][0] == 1:
            return f"Every {parts[0][1]}"
        return "Every " + " ".join(f"{count} {unit}{'s' * (count > 1)}" for count, unit in parts)

    def compute_next_due(self, moment: datetime) -> datetime:
        """Return the first due time that is later than the moment, in UTC."""
        return next(self._iter_due_after(moment))

    def list_next_due(self, moment: datetime, count: int) -> list[datetime]:
        """Return the next due times after the moment."""
        return list(islice(self._iter_due_after(moment), count))

    def iter_due_between(self, after: datetime, until: datetime) -> Iterator[datetime]:
        """Yield the due times that are later than `after`, up to and with `until`."""
        return takewhile(lambda due: due <= until, self._iter_due_after(after))

    def find_latest_due(self, after: datetime, until: datetime) -> datetime | None:
        """Return the last time of `iter_due_between`. It looks back from `until`, so years of minutes cost nothing."""
        back = timedelta(minutes=1)
        while True:
            start = max(after, until - back)
            due = max(self.iter_due_between(start, until), default=None)
            if due is not None or start == after:
                return due
            back *= 4

    def _iter_due_after(self, moment: datetime) -> Iterator[datetime]:
        last = moment.astimezone(UTC)
        if self.cron:
            for local in _parse_cron(self.cron, moment.astimezone(ZoneInfo(self.zone))):
                # During the repeated hour, cronsim gives times of its first pass, which are over.
                if (due := local.astimezone(UTC)) > last:
                    yield (last := due)
            return
        step = timedelta(seconds=self.every_s)
        while True:
            yield (last := _EPOCH + ((last - _EPOCH) // step + 1) * step)


def _parse_cron(line: str, after: datetime) -> CronSim:
    """Return the times of a cron line; raise ValueError if it is none."""
    try:
        return CronSim(line, after)
    except CronSimError as error:
        raise ValueError(str(error)) from None


def _parse_interval(text: str, span: str) -> int:
    seconds = times.parse_span_seconds(span)
    if seconds is None or seconds % 1 or not 1 <= seconds <= _INTERVAL_MAX_S:
        raise _build_schedule_refusal(
            text, "an interval is whole seconds and at most a year, such as 10m, 1h30m or 7d"
        )
    return int(seconds)


def _split_into_units(seconds: int) -> list[tuple[int, str]]:
    parts = []
    for unit, length in _UNITS:
        count, seconds = divmod(seconds, length)
        if count:
            parts.append((count, unit))
    return parts


def _build_schedule_refusal(text: str, reason: str) -> Refusal:
    return Refusal("invalid_schedule", f"{text[:60]!r} is not a schedule: {reason}", hint=FORMS)
