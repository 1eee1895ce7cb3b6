"""Numbers, times and states in words."""

from datetime import UTC, datetime, timedelta

import pytest
from hypothesis import given
from hypothesis import strategies as st

from capabilities.rules.units import GIB
from deployments.models import Allocation, Bid, Deployment
from dmsweb.pages.templatetags.dms import middle, sentence, short_ids
from node.models import Reservation
from node.pages.rules.charts import Meter
from node.pages.rules.formats import (
    format_core_number,
    format_gib,
    format_relative_time,
    format_time_span,
    shorten_id,
)
from node.pages.rules.states import (
    ACTIONS,
    STATES,
    get_deployment_state_label,
    get_state_display,
    get_state_label,
)
from tests.support.require import ROOT

NOW = datetime(2026, 1, 1, tzinfo=UTC)


@pytest.mark.parametrize(
    ("seconds", "text"),
    [
        (0, "0.0 s"),
        (1.23, "1.2 s"),
        (59, "59 s"),
        (60, "1 min"),
        (75, "1 min 15 s"),
        (3600, "1 h"),
        (3660, "1 h 1 min"),
        (86_400, "1 d"),
        (90_000, "1 d 1 h"),
        (3 * 86_400 + 3600, "3 d"),
        (-5, "0.0 s"),
    ],
)
def test_time_span_is_formatted_as_text(seconds, text):
    assert format_time_span(seconds) == text


@pytest.mark.parametrize(
    ("seconds", "text"),
    [
        (0, "just now"),
        (4, "4 s ago"),
        (90, "1 min ago"),
        (7200, "2 h ago"),
        (-65, "in 1 min"),
        (-5, "in 5 s"),
        (-3 * 3600 + 1, "in 3 h"),
        (-3 * 3600 + 60, "in 2 h 59 min"),
        (-2 * 86_400 + 60, "in 2 d"),
        (-7 * 86_400 + 60, "in 7 d"),
        (200_000, "2 d ago"),
    ],
)
def test_relative_time_is_formatted_as_text(seconds, text):
    assert format_relative_time(NOW - timedelta(seconds=seconds), NOW) == text


@pytest.mark.parametrize(
    ("value", "text"),
    [
        (0, "0"),
        (GIB, "1"),
        (GIB // 2, "0.5"),
        (int(39.7 * GIB), "39.7"),
        (100 * GIB, "100"),
        (1500 * GIB, "1,500"),
        (1, "< 0.01"),
    ],
)
def test_bytes_are_formatted_as_gib(value, text):
    assert format_gib(value) == text


def test_centicores_are_formatted_as_cores():
    assert [format_core_number(value) for value in (0, 5, 100, 720, 1000)] == ["0", "0.05", "1", "7.2", "10"]


def test_ids_are_shortened_in_the_middle():
    assert shorten_id("did:key:z6MkabcdefghijG2jQ") == "did:key:z6Mk…G2jQ"
    assert shorten_id("81c0aaaaaaaaaaaa77f2") == "81c0…77f2"
    assert shorten_id("short") == "short"


def test_every_stored_state_has_a_display_entry():
    for choices in (Deployment.Status, Allocation.Status, Bid.Verdict, Reservation.State):
        for value in choices:
            assert value.lower() in STATES, value


def test_states_have_the_colour_of_their_category():
    moving = {"Preparing", "Committing", "Provisioning", "Updating", "ShuttingDown"}
    assert {(get_state_display(name).colour, get_state_display(name).moving) for name in moving} == {
        ("blue", True)
    }
    assert {get_state_display(name).colour for name in ("Running", "Completed")} == {"green"}
    assert {get_state_display(name).colour for name in ("restarting", "draining", "node lost")} == {"orange"}
    assert {get_state_display(name).colour for name in ("Failed", "refused")} == {"red"}
    assert {get_state_display(name).colour for name in ("waiting", "queued", "something new")} == {"grey"}


@pytest.mark.parametrize(
    ("status", "outcome", "queued", "word"),
    [
        ("Preparing", "", True, "Waiting"),
        ("Preparing", "", False, "Finding a machine"),
        ("Committing", "", False, "Finding a machine"),
        ("Provisioning", "", False, "Starting"),
        ("ShuttingDown", "", False, "Stopping"),
        ("Completed", "completed", False, "Finished"),
        ("Completed", "", False, "Finished"),
        ("Completed", "stopped", False, "Stopped"),
        ("Failed", "failed", False, "Failed"),
    ],
)
def test_deployment_status_and_outcome_map_to_one_label(status, outcome, queued, word):
    assert get_deployment_state_label(status, outcome, queued=queued) == word


def test_service_states_use_the_same_labels_as_deployments():
    names = ("pending", "running", "completed", "terminated", "failed")
    assert list(map(get_state_label, names)) == ["Starting", "Running", "Finished", "Stopped", "Failed"]


def test_every_icon_of_the_table_is_in_the_sprite():
    drawn = set((ROOT / "dmsweb/launch/icons.txt").read_text().split())
    assert {one.icon for one in (*STATES.values(), *ACTIONS.values())} <= drawn


amounts = st.integers(min_value=0, max_value=1 << 50)


@given(amounts, amounts, amounts, amounts)
def test_meter_segments_stay_within_the_bar(total, allocated, committed, others):
    reading = Meter("CPU", total, allocated, committed, others, "GiB", "")
    end = 0.0
    for part in reading.segments:
        assert part.start >= end - 0.02
        end = part.start + part.width
    assert end <= 100.02
    assert reading.free >= 0


def test_meter_text_states_its_numbers():
    reading = Meter("CPU", 1600, 720, 190, 100, "cores", "")
    assert reading.text == "7.2 of 16 cores in use · 1.9 reserved · 1 used by other programs"
    assert [part.kind for part in reading.segments] == ["allocated", "committed", "others"]


@pytest.mark.parametrize(
    ("reason", "text"),
    [
        ({"message": "too small", "needed": "2", "available": "1"}, "too small (2 wanted, 1 available)"),
        ({"message": "2 needed, 1 there", "needed": "2", "available": "1"}, "2 needed, 1 there"),
        ({"check": "ram"}, "ram"),
        ("plain", "plain"),
    ],
)
def test_failed_check_message_does_not_repeat_its_details(reason, text):
    assert sentence(reason) == text


def test_shortened_name_keeps_its_distinguishing_suffix():
    assert middle("lab (…3Xy7Qz)", 32) == "lab (…3Xy7Qz)"
    assert middle("the laboratory for everything (…3Xy7Qz)", 24) == "the laborat…ng (…3Xy7Qz)"


def test_long_ids_in_paths_and_sentences_are_shortened():
    assert short_ids(f"/dms/ensemble/{'ab' * 32}/report") == "/dms/ensemble/abab…abab/report"
    assert (
        short_ids(f"did:key:z6Mk{'w' * 40} may not invoke /dms/x")
        == "did:key:z6Mk…wwww may not invoke /dms/x"
    )
    assert short_ids("/dms/node/deployment/new") == "/dms/node/deployment/new"
