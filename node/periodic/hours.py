"""The hours of a week in which something is open, such as "mon-fri 08:00-18:00, sat 10:00-14:00"."""

from __future__ import annotations

import re
from dataclasses import dataclass
from datetime import UTC, datetime, time, timedelta
from typing import Final

from capabilities.rules.refusal import Refusal
from node.periodic.rules import TEXT_MAX, zone_named

DAYS: Final = ("mon", "tue", "wed", "thu", "fri", "sat", "sun")
FORMS: Final = 'write "08:00-18:00", or with days: "mon-fri 08:00-18:00, sat 10:00-14:00"'
_DAY, _WEEK = 24 * 60, 7 * 24 * 60
_NAME, _CLOCK = f"({'|'.join(DAYS)})", r"([01]?[0-9]|2[0-4]):([0-5][0-9])"
_SPAN = re.compile(rf"(?:{_NAME}(?:-{_NAME})? )?{_CLOCK} ?- ?{_CLOCK}")


@dataclass(frozen=True, slots=True)
class Period:
    """A time without a break in which it is open, in UTC."""

    begin: datetime
    end: datetime


@dataclass(frozen=True, slots=True)
class Hours:
    """Weekly hours by the clock of a time zone. `spans` has the begin and end of each, in minutes since Monday."""

    text: str
    zone: str
    spans: tuple[tuple[int, int], ...]

    @classmethod
    def parse(cls, text: str, zone: str = "") -> Hours:
        """Read hours; raise Refusal `invalid_hours` or `invalid_time_zone`. "22:00-06:00" ends on the next day."""
        if len(text) > TEXT_MAX:
            raise _invalid(text, f"they have more than {TEXT_MAX} characters")
        parts = [" ".join(part.split()) for part in text.lower().split(",")]
        spans = sorted(span for part in parts for span in _spans(text, part))
        if len({minute % _WEEK for begin, end in spans for minute in range(begin, end)}) == _WEEK:
            raise _invalid(text, "they never end")
        return cls(",".join(parts), zone_named(zone or "UTC").key, tuple(spans))

    @property
    def words(self) -> str:
        """A phrase for people: "Mon-Fri 08:00-18:00 (Europe/Berlin)"."""
        parts = (part.title() if part[0].isalpha() else f"Daily {part}" for part in self.text.split(","))
        return f"{', '.join(parts)} ({self.zone})"

    def periods(self, moment: datetime) -> list[Period]:
        """Return the periods that end after the moment, for at least a week. The first may have begun."""
        zone = zone_named(self.zone)
        today = moment.astimezone(zone).date()
        monday = datetime.combine(today - timedelta(days=today.weekday()), time(), zone)
        found: list[Period] = []
        for week in range(-2, 4):
            for span in self.spans:
                begin, end = ((monday + timedelta(weeks=week, minutes=one)).astimezone(UTC) for one in span)
                if found and begin <= found[-1].end:
                    found[-1] = Period(found[-1].begin, max(end, found[-1].end))
                elif begin < end:  # summer time may skip a short span
                    found.append(Period(begin, end))
        return [period for period in found[:-1] if period.end > moment]


def _spans(text: str, part: str) -> list[tuple[int, int]]:
    found = _SPAN.fullmatch(part)
    if found is None:
        raise _invalid(text, f"{part[:40]!r} is no time from one hour to another")
    begin, end = (int(found[group]) * 60 + int(found[group + 1]) for group in (3, 5))
    if begin >= _DAY or end > _DAY or begin == end:
        raise _invalid(text, f"{part!r} has no length, or a time after 24:00")
    first = DAYS.index(found[1] or DAYS[0])
    days = (DAYS.index(found[2] or found[1] or DAYS[-1]) - first) % 7 + 1
    midnights = ((first + day) % 7 * _DAY for day in range(days))
    return [(midnight + begin, midnight + end + _DAY * (end < begin)) for midnight in midnights]


def _invalid(text: str, why: str) -> Refusal:
    return Refusal("invalid_hours", f"{text[:60]!r} are no hours: {why}", hint=FORMS)
