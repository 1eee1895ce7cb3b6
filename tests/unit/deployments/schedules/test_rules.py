"""The times in an ensemble or a compose file, and the rows that due times get."""

import json
from datetime import UTC, datetime, timedelta

import pytest
from hypothesis import given
from hypothesis import strategies as st

from capabilities.config.numbers import NUMBERS
from deployments.compose.translation import translate_compose
from deployments.ensemble.document import deserialize_ensemble, serialize_ensemble
from deployments.ensemble.model import IfMissed, IfRunning, Timing
from deployments.ensemble.parse import parse_ensemble, parse_ensemble_document
from deployments.schedules.rules import compute_due_runs
from tests.support.deployments.schedules import make_nightly_ensemble

FIRST = datetime(2027, 1, 1, tzinfo=UTC)


def test_ensemble_timing_survives_serialization():
    ensemble = parse_ensemble(
        json.dumps(make_nightly_ensemble(schedule="@daily", time_zone="Asia/Tokyo", if_running="queue"))
    ).require_ensemble()
    assert ensemble.timing == Timing("@daily", "", "Asia/Tokyo", IfRunning.QUEUE)
    document = json.loads(json.dumps(serialize_ensemble(ensemble)))
    assert (
        deserialize_ensemble(document).timing
        == parse_ensemble_document(document).require_ensemble().timing
        == ensemble.timing
    )


@pytest.mark.parametrize(
    ("root", "path", "told"),
    [
        ({"schedule": "0 3 * *"}, "schedule", "5 fields"),
        ({"schedule": "@daily", "time_zone": "Berlin"}, "time_zone", "not a time zone"),
        ({"schedule": "@daily", "if_running": "wait"}, "if_running", "skip, queue, replace"),
        ({"schedule": "@daily", "hours": "08:00-18:00"}, "hours", "not both"),
        ({"hours": "08:00-18:00"}, "hours", "only tasks"),
    ],
)
def test_invalid_timing_is_reported_with_its_field_path(root, path, told):
    [error] = parse_ensemble(json.dumps(make_nightly_ensemble(**root))).errors
    assert (error.path, told in error.message) == (path, True)


def test_compose_file_allows_a_schedule_only_at_project_level():
    text = "x-dms: {schedule: '%s', time_zone: Europe/Berlin}\nservices: {job: {image: job}}"
    assert parse_ensemble(translate_compose(text % "0 3 * * *").text).require_ensemble().timing == Timing(
        "0 3 * * *", "", "Europe/Berlin"
    )
    [error] = translate_compose(text % "0 33 * * *").errors
    assert (error.path, error.line, "bad hour" in error.message) == ("x-dms.schedule", 1, True)
    [error] = translate_compose("services: {job: {image: job, x-dms: {schedule: '@daily'}}}").errors
    assert "only the whole project" in error.message


@given(
    st.sampled_from(IfRunning),
    st.sampled_from(IfMissed),
    st.integers(0, 200 * 3600),
    st.booleans(),
    st.sampled_from([0, 1, 99, 100]),
)
def test_every_due_time_is_reported_exactly_once(if_running, if_missed, late_s, running, waiting):
    timing = Timing("every 1h", "", "UTC", if_running, if_missed)
    found = compute_due_runs(
        timing, FIRST, FIRST + timedelta(seconds=late_s), running=running, waiting=waiting
    )
    times = [FIRST + timedelta(hours=hour) for hour in range(late_s // 3600 + 1)]
    own = [due.at for due in found if due.state != "missed"]
    missed = len(times) - len(own)
    assert own == times[missed:]
    assert [due.at for due in found if due.state == "missed"] == [FIRST][:missed]
    assert missed < 2 or f"and {missed - 1} more" in str(found[0].reason)
    if if_running is not IfRunning.REPLACE:
        assert waiting + sum(due.state == "waiting" for due in found) <= NUMBERS.schedule_waiting_max
