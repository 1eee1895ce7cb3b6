"""Lists of `NAME=value` entries."""

from hypothesis import given
from hypothesis import strategies as st

from capabilities.rules.variables import drop_variables, parse_variables

NAMES = st.text("AB_.", min_size=1, max_size=3)


@given(st.dictionaries(NAMES, st.text("a= \n'")), st.sets(NAMES))
def test_values_stay_as_they_are_written(values, dropped):
    entries = [f"{name}={value}" for name, value in values.items()]
    assert parse_variables(entries) == values
    kept = {name: value for name, value in values.items() if name not in dropped}
    assert parse_variables(drop_variables(entries, dropped)) == kept


def test_last_entry_wins_and_a_bare_name_is_empty():
    assert parse_variables(["A=1", "B", "A=2"]) == {"A": "2", "B": ""}


def test_dropping_removes_every_entry_of_a_name_and_rewrites_no_other():
    assert drop_variables(["A=1", "B", "AB=3", "A=2"], {"A"}) == ["B", "AB=3"]
