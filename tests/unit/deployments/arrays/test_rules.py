"""Indices, lines and the verdict about a try."""

from contextlib import suppress
from itertools import product

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from capabilities.rules.refusal import Refusal
from deployments.arrays.rules.grid import ParameterGrid
from deployments.arrays.rules.tasks import ArrayTaskSet, format_indices
from deployments.arrays.rules.tries import (
    TaskTry,
    TryVerdict,
    compute_retry_pause_s,
    derive_task_state,
)
from tests.support.examples import count_examples


@pytest.mark.parametrize(
    ("text", "indices", "at_once"),
    [
        ("0-3", [0, 1, 2, 3], 0),
        ("7, 1,3-4 %2", [1, 3, 4, 7], 2),
        ("0-20:10%1", [0, 10, 20], 1),
        ("5", [5], 0),
    ],
)
def test_indices_are_single_numbers_ranges_and_steps(text: str, indices: list[int], at_once: int) -> None:
    assert ArrayTaskSet.parse(text) == ArrayTaskSet(dict.fromkeys(indices, ""), at_once)


@pytest.mark.parametrize(
    ("text", "fault"),
    [
        ("", "the indices are missing"),
        ("%5", "the indices are missing"),
        ("1-x", "'1-x' is neither an index nor a range"),
        ("-1", "'-1' is neither"),
        ("9-1", "the range 9-1 has no index"),
        ("1-9:0", "has no index"),
        ("1-5,3", "the index 3 appears twice"),
        ("1-5%0", "%0 is no number"),
        ("0-999999999", "at most 100,000 tasks"),
        ("0-99999,100000", "at most 100,000 tasks"),
    ],
)
def test_invalid_indices_are_refused_with_a_reason(text: str, fault: str) -> None:
    with pytest.raises(Refusal) as caught:
        ArrayTaskSet.parse(text)
    assert fault in caught.value.detail
    assert caught.value.hint


def test_line_number_is_the_task_index_and_blank_lines_are_skipped() -> None:
    lines = ["a", "", " b c ", "  ", "d"]
    assert ArrayTaskSet.parse("%2", lines) == ArrayTaskSet({1: "a", 3: " b c ", 5: "d"}, 2)
    assert ArrayTaskSet.parse("2-3", lines).lines == {3: " b c "}


@pytest.mark.parametrize(
    ("text", "lines", "fault"),
    [
        ("0-1", ["a"], "there is no line 0"),
        ("", [" "], "no line with text"),
        ("", ["a", "b\0"], "line 2 is no text"),
        ("", ["\ud800"], "line 1 is no text"),
        ("", ["ä" * 5000], "more than 8192 bytes"),
    ],
)
def test_bad_lines_are_refused_with_their_number(text: str, lines: list[str], fault: str) -> None:
    with pytest.raises(Refusal, match=fault):
        ArrayTaskSet.parse(text, lines)


@given(st.sets(st.integers(0, 10**9 - 1), min_size=1, max_size=30), st.integers(1, 999))
@settings(max_examples=count_examples(50), deadline=None, derandomize=True)
def test_listed_indices_come_back_in_order(indices: set[int], at_once: int) -> None:
    found = ArrayTaskSet.parse(f"{','.join(map(str, indices))}%{at_once}")
    assert (list(found.lines), found.at_once) == (sorted(indices), at_once)


@given(st.text("0123456789-,:% x²", max_size=12))
@settings(max_examples=count_examples(200), deadline=None, derandomize=True)
def test_any_text_gives_tasks_or_a_refusal(text: str) -> None:
    with suppress(Refusal):
        assert 0 < len(ArrayTaskSet.parse(text).lines) <= 100_000


def ended(outcome: str, **more: object) -> TaskTry:
    status = "Failed" if outcome == "failed" else "Completed"
    return TaskTry(status=status, outcome=outcome, **{"placed": True} | more)


@pytest.mark.parametrize(
    ("found", "verdict"),
    [
        (TaskTry(status="Committing"), TryVerdict.QUEUED),
        (TaskTry(status="Running"), TryVerdict.RUNNING),
        (TaskTry(status="Running", lost="b"), TryVerdict.LOST),
        (ended("completed"), TryVerdict.DONE),
        (ended("completed", awaited=True), TryVerdict.RUNNING),
        (ended("completed", awaited=True, lost="b"), TryVerdict.LOST),
        (ended("failed", awaited=True), TryVerdict.RUNNING),
        (ended("failed", awaited=True, lost="b"), TryVerdict.FAILED),
        (ended("failed", causes=frozenset({"stopped_there"})), TryVerdict.LOST),
        (ended("failed", placed=False), TryVerdict.UNPLACED),
        (ended("stopped"), TryVerdict.CANCELLED),
    ],
)
def test_attempt_counts_only_once_its_log_and_results_have_arrived(
    found: TaskTry, verdict: TryVerdict
) -> None:
    assert found.verdict is verdict


def test_task_that_keeps_losing_its_machine_eventually_fails() -> None:
    found = [
        derive_task_state(TryVerdict.LOST, failures=0, losses=n, retries=0, stopping=False) for n in (5, 6)
    ]
    assert found == ["waiting", "failed"]


def test_retry_delay_doubles_up_to_ten_minutes() -> None:
    assert [compute_retry_pause_s(10, failures) for failures in (1, 2, 3, 100)] == [10, 20, 40, 600]
    assert compute_retry_pause_s(3600, 3) == 3600


VALUES = st.lists(st.text(st.characters(exclude_categories=("Cs", "Cc")), max_size=5), min_size=1, max_size=4)


@settings(max_examples=count_examples(300))
@given(st.dictionaries(st.from_regex("[a-c]{1,3}", fullmatch=True), VALUES, min_size=1, max_size=3))
def test_a_grid_has_each_combination_once_in_the_order_of_nested_loops(axes):
    quoted = {name: (value.replace('"', '""') for value in values) for name, values in axes.items()}
    tasks = ArrayTaskSet.parse(
        "", None, [name + '="' + '","'.join(values) + '"' for name, values in quoted.items()]
    )
    expected = [dict(zip(axes, one, strict=True)) for one in product(*axes.values())]
    assert [tasks.grid.get_combination(index) for index in tasks.lines] == expected


@settings(max_examples=count_examples(300))
@given(st.lists(st.text('A=,"\n\0 1'), max_size=3), st.sampled_from(["", "0", "99", "%2"]))
def test_any_text_is_a_grid_or_is_refused(axes, indices):
    with suppress(Refusal):
        assert ArrayTaskSet.parse(indices, None, axes).lines


@pytest.mark.parametrize(
    ("axes", "words"),
    [
        (["1A=2"], "name of a variable"),
        (["A=1", "A=2"], "twice"),
        (["A="], "no values"),
        (["DMS_ARRAY_INDEX=1"], "site's own"),
        ([f"{name}={'1,' * 99}1" for name in "ABCDEFGH"], "at most"),
    ],
)
def test_invalid_grid_is_refused_with_a_reason(axes, words):
    with pytest.raises(Refusal, match=words):
        ArrayTaskSet.parse("", None, axes)


@settings(max_examples=count_examples(200), derandomize=True)
@given(st.sets(st.integers(0, 30), min_size=1), st.lists(st.text(' ,"=a\\'), min_size=1))
def test_formatted_indices_and_grids_parse_back(indices: set[int], values: list[str]) -> None:
    assert set(ArrayTaskSet.parse(format_indices(sorted(indices))).lines) == indices
    grid = ParameterGrid([("A", values)])
    assert ParameterGrid.parse(grid.format_axes()) == grid


@pytest.mark.parametrize(
    ("word", "expected"),
    [
        ("--lr={LR}", ["--lr=1", "--lr={N}"]),
        ("{N}/{LR}", ["a/1", "a/{N}"]),
        ('{"n":{N}}', ['{"n":a}']),
        ("${LR} {{LR}} {lr} {} {LR:.2f}", ["${LR} {{LR}} {lr} {} {LR:.2f}"]),
    ],
)
def test_only_a_name_of_the_grid_in_braces_is_replaced(word, expected):
    assert ArrayTaskSet.parse("", None, ["LR=1,{N}", "N=a"]).grid.expand_words([word]) == expected
