"""One reader of times and spans: every way in reads the same, and what each read before it still reads."""

from datetime import UTC, datetime, timedelta, timezone

import click
import pytest
from django import forms
from django.utils.dateparse import parse_datetime
from hypothesis import given, seed
from hypothesis import strategies as st

from capabilities.rules import times
from capabilities.rules.refusal import Refusal
from capabilities.rules.units import InvalidQuantityError, parse_duration_ns
from deployments.logs.rules.query import parse_log_query
from deployments.quotas.rules import KINDS
from dmsweb.api.lists import TimeField
from dmsweb.cli.common.options import Seconds
from dmsweb.cli.permissions.cap_give import _parse_expiry_ns

NOW = datetime(2026, 12, 20, 10, tzinfo=UTC)
ZONES = st.integers(-14 * 4, 14 * 4).map(lambda quarters: timezone(timedelta(minutes=15 * quarters)))
MOMENTS = st.datetimes(datetime(1970, 1, 3), datetime(9990, 1, 1), timezones=ZONES)
SPANS = st.dictionaries(st.sampled_from(sorted(times.UNITS_NS)), st.integers(0, 999), min_size=1, max_size=4)


def spelled(at: datetime) -> list[str]:
    """Return the ways in which earlier releases have read a moment, to the second."""
    plain = at.replace(microsecond=0)
    text = plain.isoformat()
    zone = text[19:]
    loose = f"{at.year}-{at.month}-{at.day} {at.hour}:{at.minute}:{at.second} {zone}"
    return [text, text.replace("T", " "), plain.strftime("%Y%m%dT%H%M%S") + zone.replace(":", ""), loose]


@seed(20261220)
@given(MOMENTS)
def test_timestamp_parses_the_same_in_every_format_and_entry_point(at: datetime) -> None:
    wanted = at.replace(microsecond=0)
    for text in spelled(at):
        assert times.parse_time_or_span("When", text, NOW) == wanted
        assert parse_log_query({"since": text}, NOW).since == wanted
        assert TimeField().clean(text) == wanted
        for before in (parse_datetime(text), _iso(text)):
            assert before in (None, wanted)
    day = at.date().isoformat()
    assert times.parse_time_or_span("When", day, NOW) == datetime.fromisoformat(day).replace(tzinfo=UTC)
    if wanted > datetime.now(UTC):
        assert _parse_expiry_ns(None, spelled(at)[0]) == int(wanted.timestamp()) * 10**9


def _iso(text: str) -> datetime | None:
    try:
        return datetime.fromisoformat(text)
    except ValueError:
        return None


@seed(20261220)
@given(SPANS)
def test_duration_parses_the_same_in_every_entry_point(parts: dict[str, int]) -> None:
    text = "".join(f"{number}{unit}" for unit, number in parts.items())
    exactly = sum(number * times.UNITS_NS[unit] for unit, number in parts.items())
    assert parse_duration_ns(text) == exactly
    span = exactly / 10**9
    assert times.parse_span_seconds(text) == span == Seconds().convert(text, None, None)
    assert times.parse_time_or_span("When", text, NOW) == NOW - timedelta(seconds=span)
    assert times.parse_time_or_span("When", text, NOW, ahead=True) == NOW + timedelta(seconds=span)
    runtime = next(kind for kind in KINDS if kind.field == "running_time_s")
    assert 0 <= (runtime.parse_limit(text) or 0) - span < 1


@seed(20261220)
@given(st.text(st.sampled_from("0123456789-+:.TZ smhdw"), max_size=24))
def test_invalid_time_or_duration_is_refused_by_every_entry_point(text: str) -> None:
    span, moment = times.parse_span_seconds(text), times.parse_timestamp(text)
    assert span is None or moment is None
    if span is None:
        with pytest.raises(InvalidQuantityError):
            parse_duration_ns(text)
    if span is None and moment is None:
        with pytest.raises(Refusal) as refused:
            times.parse_time_or_span("When", text, NOW)
        assert refused.value.reasons[0].path == "When"
        if text:
            with pytest.raises(forms.ValidationError):
                TimeField().clean(text)
            with pytest.raises(click.UsageError):
                _parse_expiry_ns(None, text)


def test_seconds_option_accepts_a_bare_number_or_a_duration() -> None:
    assert Seconds(0).convert("90", None, None) == 90
    assert Seconds(0).convert("1m30s", None, None) == 90
    with pytest.raises(click.BadParameter):
        Seconds(0).convert("soon", None, None)
