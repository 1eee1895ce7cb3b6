"""Properties of every metrics file, however it is cut into blocks."""

from __future__ import annotations

import json
import random
from dataclasses import asdict

import pytest
from hypothesis import given
from hypothesis import strategies as st

from deployments.monitoring.curves.rules.facts import combine_summaries
from deployments.monitoring.curves.rules.files import MetricsFile
from deployments.monitoring.curves.rules.series import POINTS_MAX, Series, thin_points
from deployments.monitoring.curves.rules.summary import FileSummary
from deployments.monitoring.curves.services import CACHED_SUMMARY, CachedSummary

ROWS = st.lists(st.tuples(st.integers(0, 30), st.floats(-1e30, 1e30)), min_size=1, max_size=30)
CUTS = st.lists(st.integers(4, 2_000), max_size=6)
PIECES = st.sampled_from(
    [
        *'\n\n\r,,;\t "#{}[]:-.\0',
        "step",
        "epoch",
        "name",
        "1",
        "25",
        "1e999",
        "nan",
        '"a"',
        "\\ud800",
        "é",
        "²",
    ]
)


def summarize_while_growing(content: bytes, cuts: list[int], *, is_json: bool) -> FileSummary:
    """Read the file at each of its sizes, and pass the summary through JSON as the cache does."""
    summary = FileSummary(is_json=is_json)
    for size in [*sorted(cuts), len(content)]:
        block = content[summary.read_from : size]
        assert summary.is_continued_by(block)
        summary.add_block(block)
        document = json.dumps(CACHED_SUMMARY.dump_python(CachedSummary(summary), mode="json"))
        summary = CACHED_SUMMARY.validate_python(json.loads(document)).summary
    return summary


@given(
    rows=ROWS,
    cuts=CUTS,
    delimiter=st.sampled_from([",", ";", "\t", "|", " ", None]),
    line_break=st.sampled_from(["\n", "\r\n", "\r"]),
    encoding=st.sampled_from(["utf-8", "utf-8-sig"]),
)
def test_growing_file_gives_the_values_of_the_latest_run(rows, cuts, delimiter, line_break, encoding):
    # A read may end inside one of these characters.
    name = "\u0a05\u0100\u0a05"
    if delimiter is None:
        lines = [json.dumps({"step": step, name: value}, ensure_ascii=False) for step, value in rows]
    else:
        lines = [f"step{delimiter}{name}", *(f"{step}{delimiter}{value}" for step, value in rows)]
    content = "".join(line + line_break for line in lines).encode(encoding)
    expected = [row for index, row in enumerate(rows) if all(row[0] < step for step, _ in rows[index + 1 :])]

    summary = summarize_while_growing(content, cuts, is_json=delimiter is None)

    assert summary.series[name].points == expected
    assert summary.unreadable_lines == summary.unreadable_values == 0
    assert not summary.has_invalid_utf8


@given(
    content=st.binary() | st.lists(PIECES, max_size=80).map(lambda pieces: "".join(pieces).encode()),
    cuts=CUTS,
    is_json=st.booleans(),
)
def test_any_bytes_give_curves_that_are_valid_json(content, cuts, is_json):
    summary = summarize_while_growing(content, cuts, is_json=is_json).include_last_line(has_finished=True)
    curves, _ = combine_summaries({MetricsFile("/metrics.csv", "metrics.csv", ""): summary})
    for curve in curves:
        assert curve.positions == sorted(set(curve.positions))
        assert json.dumps(asdict(curve), allow_nan=False, ensure_ascii=False).encode()


@pytest.mark.parametrize("seed", range(3))
def test_thinned_series_keeps_its_ends_and_every_spike(seed):
    generator = random.Random(seed)
    values = [generator.random() for _ in range(20_000)]
    spikes = {
        start + generator.randrange(300): generator.choice([-1, 1]) * generator.uniform(2, 99)
        for start in range(0, len(values), 500)
    }
    series = Series("step")
    for step, value in enumerate(values):
        series.add_value(step, spikes.get(step, value))

    points = thin_points(series.points)

    assert len(points) <= POINTS_MAX
    assert set(spikes.items()) <= set(points)
    assert (points[0][0], points[-1][0]) == (0, len(values) - 1)
