"""Weekly hours: how they are read, and their periods."""

from datetime import UTC, datetime, timedelta
from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from capabilities.rules.refusal import Refusal
from node.periodic.hours import WeeklyHours

SATURDAY = datetime(2027, 3, 27, 12, tzinfo=UTC)  # summer time begins in the night after it


@pytest.mark.parametrize(
    ("text", "first"),
    [
        ("08:00-18:00", "Sat 07:00 Sat 17:00"),
        ("Mon-Fri 8:00 - 18:00", "Mon 06:00 Mon 16:00"),
        ("sat 22:00-06:00", "Sat 21:00 Sun 04:00"),
        ("fri-mon 00:00-24:00", "Thu 23:00 Mon 22:00"),
        ("sun 10:00-12:00, sun 11:00-13:00", "Sun 08:00 Sun 11:00"),
    ],
)
def test_first_period_is_the_current_or_next_one(text, first):
    period = WeeklyHours.parse(text, "Europe/Berlin").list_periods(SATURDAY)[0]
    assert f"{period.begin:%a %H:%M} {period.end:%a %H:%M}" == first


@pytest.mark.parametrize(
    ("text", "told"),
    [
        ("8-18", "no time from"),
        ("08:00-08:00", "no length"),
        ("08:00-24:30", "after 24:00"),
        ("00:00-24:00", "never end"),
    ],
)
def test_invalid_hours_are_refused_with_a_reason(text, told):
    with pytest.raises(Refusal, match=told):
        WeeklyHours.parse(text)


CLOCKS = st.sampled_from(["00:00", "02:10", "02:30", "03:00", "8:00", "24:00", "25:00"])
SPANS = st.builds(
    "{}{}-{}".format, st.sampled_from(["", "sun ", "sat-sun ", "fri-mon ", "x "]), CLOCKS, CLOCKS
)


@given(st.lists(SPANS, min_size=1, max_size=3).map(", ".join) | st.text(max_size=20), st.integers(0, 400))
def test_any_text_is_refused_or_has_periods_with_breaks_between_them(text, hours):
    moment = SATURDAY + timedelta(hours=hours - 200)
    try:
        found = WeeklyHours.parse(text, "Europe/Berlin")
    except Refusal as refusal:
        assert refusal.hint
        return
    periods = found.list_periods(moment)
    assert found.words
    assert periods[0].end > moment
    assert all(one.begin < one.end < other.begin for one, other in pairwise(periods))
