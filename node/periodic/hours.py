"""The hours of a week in which something is open, such as "mon-fri 08:00-18:00, sat 10:00-14:00"."""

import re
from dataclasses import dataclass
from datetime import UTC, datetime, time, timedelta
from typing import Final

from capabilities.rules.refusal import Refusal
from node.periodic.rules import TEXT_MAX, parse_time_zone

DAYS: Final = ("mon", "tue", "wed", "thu", "fri", "sat", "sun")
FORMS: Final = 'write "08:00-18:00", or with days: "mon-fri 08:00-18:00, sat 10:00-14:00"'
_DAY, _WEEK = 24 * 60, 7 * 24 * 60
_NAME, _CLOCK = f"({'|'.join(DAYS)})", r"([01]?[0-9]|2[0-4]):([0-5][0-9])"
_SPAN = re.compile(rf"(?:{_NAME}(?:-{_NAME})? )?{_CLOCK} ?- ?{_CLOCK}")


@dataclass(frozen=True, slots=True)
class OpenPeriod:
    """A time without a break in which it is open, in UTC."""

    begin: datetime
    end: datetime


@dataclass(frozen=True, slots=True)
class WeeklyHours:
    """Weekly hours by the clock of a time zone. `spans` has the begin and end of each, in minutes since Monday."""

    text: str
    zone: str
    spans: tuple[tuple[int, int], ...]

    @classmethod
    def parse(cls, text: str, zone: str = "") -> WeeklyHours:
        """Read hours; raise Refusal `invalid_hours` or `invalid_time_zone`. "22:00-06:00" ends on the next day."""
        if len(text) > TEXT_MAX:
            raise _build_hours_refusal(text, f"they have more than {TEXT_MAX} characters")
        parts = [" ".join(part.split()) for part in text.lower().split(",")]
        spans = sorted(span for part in parts for span in _parse_spans(text, part))
        if len({minute % _WEEK for start, end in spans for minute in range(start, end)}) == _WEEK:
            raise _build_hours_refusal(text, "they never end")
        return cls(",".join(parts), parse_time_zone(zone or "UTC").key, tuple(spans))

    @property
    def words(self) -> str:
        """A phrase for people: "Mon-Fri 08:00-18:00 (Europe/Berlin)"."""
        parts = (part.title() if part[0].isalpha() else f"Daily {part}" for part in self.text.split(","))
        return f"{', '.join(parts)} ({self.zone})"

    def list_periods(self, moment: datetime) -> list[OpenPeriod]:
        """Return the periods that end after the moment, for at least a week. The first may have begun."""
        zone = parse_time_zone(self.zone)
        today = moment.astimezone(zone).date()
        monday = datetime.combine(today - timedelta(days=today.weekday()), time(), zone)
        periods: list[OpenPeriod] = []
        for week in range(-2, 4):
            for span in self.spans:
                start, end = (
                    (monday + timedelta(weeks=week, minutes=minute)).astimezone(UTC) for minute in span
                )
                if periods and start <= periods[-1].end:
                    periods[-1] = OpenPeriod(periods[-1].begin, max(end, periods[-1].end))
                elif start < end:  # summer time may skip a short span
                    periods.append(OpenPeriod(start, end))
        return [period for period in periods[:-1] if period.end > moment]


def _parse_spans(text: str, part: str) -> list[tuple[int, int]]:
    match = _SPAN.fullmatch(part)
    if match is None:
        raise _build_hours_refusal(text, f"{part[:40]!r} is no time from one hour to another")
    start, end = (int(match[group]) * 60 + int(match[group + 1]) for group in (3, 5))
    if start >= _DAY or end > _DAY or start == end:
        raise _build_hours_refusal(text, f"{part!r} has no length, or a time after 24:00")
    first = DAYS.index(match[1] or DAYS[0])
    days = (DAYS.index(match[2] or match[1] or DAYS[-1]) - first) % 7 + 1
    midnights = ((first + day) % 7 * _DAY for day in range(days))
    return [(midnight + start, midnight + end + _DAY * (end < start)) for midnight in midnights]


def _build_hours_refusal(text: str, reason: str) -> Refusal:
    return Refusal("invalid_hours", f"{text[:60]!r} are no hours: {reason}", hint=FORMS)
