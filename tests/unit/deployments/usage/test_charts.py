"""The charts of usage, and amounts as people say them."""

import random
from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import pytest

from deployments.usage.charts import (
    RESOURCES,
    build_usage_bars,
    build_usage_chart,
    list_reserved_resources,
)
from deployments.usage.rules import (
    By,
    Line,
    Period,
    UsageAmounts,
    format_usage_figure,
    list_chart_steps,
)
from deployments.usage.selectors import list_usage
from deployments.usage.services import roll_up_usage
from tests.support.deployments.behaviors import BehaviorSite, site
from tests.support.deployments.usage import BEGAN, create_sampled_workload

__all__ = ["site"]
NOW = datetime(2026, 3, 30, 10, 30, tzinfo=UTC)
HOUR_MS = 3_600_000


@pytest.mark.parametrize(
    ("name", "value", "now", "text"),
    [
        ("cores", 1, True, "1 core"),
        ("cores", 0.254, True, "0.25 cores"),
        ("cores", 0.001, True, "< 0.01 cores"),
        ("gpus_held", 2, True, "2 GPUs"),
        ("memory", 0.25, True, "256 MiB"),
        ("cores", 0, False, "0"),
        ("cores", 0.0013, False, "4.7 core-seconds"),
        ("cores", 0.5, False, "30 core-minutes"),
        ("cores", 2068.4, False, "2,068 core-hours"),
        ("gpus_held", 1, False, "1 GPU-hour"),
        ("memory", 0.25, False, "256 MiB-hours"),
        ("disk", 35.2, False, "35 GiB-hours"),
    ],
)
def test_usage_figure_is_formatted_in_a_readable_unit(name: str, value: float, now: bool, text: str) -> None:
    assert format_usage_figure(name, value, now=now) == text


def test_a_resource_that_nobody_has_reserved_gets_no_chart() -> None:
    assert list(list_reserved_resources([Line("", "ann", UsageAmounts(cpu_held_ms=1))])) == ["cores"]
    assert list_reserved_resources([]) == {}


def test_usage_bar_shows_used_against_reserved_amount() -> None:
    lines = [
        Line("", "ann", UsageAmounts(HOUR_MS // 2, HOUR_MS)),
        Line("", "ben", UsageAmounts(0, 4 * HOUR_MS)),
    ]
    assert [(one.name, one.text, one.reserved) for one in build_usage_bars(lines, RESOURCES["cores"])] == [
        ("ben", "0 of 4 cores", 100),
        ("ann", "0.5 cores of 1 core", 25),
    ]


def test_a_week_has_each_day_once_although_the_clocks_change() -> None:
    days = [step.day for step in list_chart_steps(Period.WEEK, NOW, ZoneInfo("Europe/Berlin"))]
    assert days == list(range(23, 31))


@pytest.mark.parametrize("seed", range(20))
def test_chart_columns_stay_in_bounds_and_include_every_user(seed: int) -> None:
    chance = random.Random(seed)
    period = chance.choice([Period.DAY, Period.WEEK, Period.MONTH])
    steps, lines = list_chart_steps(period, NOW, UTC), []
    for number in range(chance.randint(1, 9)):
        held = {
            step: UsageAmounts(cpu_held_ms=10 ** chance.randint(0, 9)) for step in chance.sample(steps, 3)
        }
        lines.append(Line("", f"person {number}", sum(held.values(), UsageAmounts()), course=held))
    chart = build_usage_chart(lines, RESOURCES["cores"], period, steps, UTC)
    assert all(
        -0.02 <= one.y <= one.y + one.height <= 100.02 and one.x + one.width <= 100 for one in chart.blocks
    )
    assert min(one.y for one in chart.blocks) <= 50
    assert len(chart.legend) == min(len(lines), 5)
    whole = sum((line.amounts for line in lines), UsageAmounts()).figures()["cores_held"]
    assert chart.summary.startswith(format_usage_figure("cores_held", whole, now=False))


@pytest.mark.django_db
def test_chart_days_use_the_time_zone_of_the_viewer(site: BehaviorSite) -> None:
    create_sampled_workload(site, site.alice)
    now, zone = BEGAN + timedelta(minutes=90), ZoneInfo("Pacific/Pago_Pago")  # its day begins at 11:00 UTC
    for _ in ("from samples", "from stored hours"):
        (line,) = list_usage(site.alice, By.PERSON, Period.WEEK, now, zone=zone)
        assert {step.day: one.cpu_ms // 60_000 for step, one in line.course.items()} == {3: 29, 4: 60}
        assert set(line.course) <= set(list_chart_steps(Period.WEEK, now, zone))
        roll_up_usage(now)
