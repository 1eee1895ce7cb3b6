"""Cron lines and intervals: how they are read and said, and when they are due."""

from datetime import UTC, datetime, timedelta

import pytest
from hypothesis import given
from hypothesis import strategies as st

from capabilities.rules.refusal import Refusal
from node.periodic.rules import Recurrence

SPRING, AUTUMN = datetime(2027, 3, 28, tzinfo=UTC), datetime(2027, 10, 31, tzinfo=UTC)
DAY = timedelta(days=1)


@pytest.mark.parametrize(
    ("text", "stored", "words"),
    [
        (" 0  3 * * * ", "0 3 * * *", "At 03:00 every day (Europe/Berlin)"),
        ("@weekly", "0 0 * * 0", "At 00:00 on Sunday (Europe/Berlin)"),
        ("every 60m", "every 1h", "Every hour"),
        ("@every 1h 30m", "every 1h30m", "Every 1 hour 30 minutes"),
    ],
)
def test_recurrence_has_a_canonical_text_and_a_description(text, stored, words):
    found = Recurrence.parse(text, "Europe/Berlin")
    assert (found.text, found.words) == (stored, words)
    assert Recurrence.parse(found.text, found.zone) == found


@pytest.mark.parametrize(
    ("text", "zone", "told"),
    [
        ("0 3 * *", "", "this has 4"),
        ("0 24 * * *", "", "bad hour"),
        ("0 0 30 2 *", "", "bad day-of-month"),
        ("every 0s", "", "whole seconds"),
        ("every day", "", "such as 10m"),
        ("", "", "no cron line"),
        ("@daily", "Berlin", "not a time zone"),
        ("@daily", "../etc/passwd", "not a time zone"),
    ],
)
def test_invalid_recurrence_is_refused_with_a_reason(text, zone, told):
    with pytest.raises(Refusal, match=told):
        Recurrence.parse(text, zone)


def test_a_time_that_summer_time_skips_or_repeats_is_due_once():
    nightly = Recurrence.parse("30 2 * * *", "Europe/Berlin")
    assert list(nightly.iter_due_between(SPRING, SPRING + DAY / 2)) == [SPRING + timedelta(hours=1)]
    assert list(nightly.iter_due_between(AUTUMN, AUTUMN + DAY / 2)) == [AUTUMN + timedelta(minutes=30)]
    second_pass = AUTUMN + timedelta(hours=1, minutes=10)
    assert nightly.compute_next_due(second_pass) == AUTUMN + DAY + timedelta(hours=1, minutes=30)


FIELDS = st.sampled_from(["*", "0", "2", "1-3", "*/2", "0,5", "L", "5#2", "mon", "99", "-", "*/0", "²", "5L"])


@given(st.lists(FIELDS, min_size=4, max_size=6).map(" ".join) | st.text(max_size=20))
def test_any_text_is_refused_or_has_a_description_and_next_due_time(text):
    try:
        found = Recurrence.parse(text, "America/Santiago")
    except Refusal as refusal:
        assert refusal.hint
    else:
        assert found.words
        assert found.compute_next_due(SPRING) > SPRING


@given(
    st.sampled_from(["30 2 * * *", "0,30 1-3 * * *", "*/20 * * * *", "15 * * * *", "every 47m"]),
    st.sampled_from([SPRING - DAY / 8, AUTUMN - DAY / 8]),
    st.integers(0, 8 * 3600),
)
def test_due_times_do_not_depend_on_where_iteration_is_split(text, begin, seconds):
    found, cut = Recurrence.parse(text, "Europe/Berlin"), begin + timedelta(seconds=seconds)
    before = list(found.iter_due_between(begin, cut))
    assert [*before, *found.iter_due_between(cut, begin + DAY)] == list(
        found.iter_due_between(begin, begin + DAY)
    )
    assert found.find_latest_due(begin, cut) == max(before, default=None)
