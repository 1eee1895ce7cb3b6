"""The keep rules: which snapshots of one volume, or of the site, are deleted."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import date, datetime, timedelta, tzinfo
from typing import Final

RECENT_MAX: Final = 50


@dataclass(frozen=True, slots=True)
class KeepPolicy:
    """The last snapshot stays of so many days, weeks and months that have one. Those of the `recent` time all stay."""

    daily: int
    weekly: int
    monthly: int
    recent: timedelta

    @property
    def max_age(self) -> timedelta:
        """The age of the oldest snapshot that stays if there is one every day."""
        return max(self.recent, timedelta(days=max(self.daily, 7 * self.weekly, 31 * self.monthly)))


def select_snapshots_to_keep(
    times: Sequence[datetime], keep: KeepPolicy, *, now: datetime, zone: tzinfo, ended: bool
) -> set[datetime]:
    """Return the times of the snapshots that stay.

    Days without a snapshot do not count, so the first backup after a long pause deletes almost nothing. A deleted
    volume (`ended`) gets no new snapshots that push the old ones out, so they go when they are older than `reach`.
    """
    newest = sorted(times, reverse=True)
    retained = {*newest[:1], *(at for at in newest[:RECENT_MAX] if now - at < keep.recent)}
    periods: tuple[tuple[int, Callable[[date], object]], ...] = (
        (keep.daily, lambda day: day),
        (keep.weekly, lambda day: day.isocalendar()[:2]),
        (keep.monthly, lambda day: (day.year, day.month)),
    )
    for count, period in periods:
        last: dict[object, datetime] = {}
        for at in newest:
            last.setdefault(period(at.astimezone(zone).date()), at)
        retained.update(list(last.values())[:count])
    return {at for at in retained if not ended or now - at < keep.max_age}
