"""Prices for an hour: what owners write, what a bid says, and the sum for people. All arithmetic is exact."""

from decimal import Decimal

import pytest
from hypothesis import given
from hypothesis import strategies as st

from node.machines.rules.gpus import Gpu
from node.machines.rules.resources import Resources
from node.profile.rules.money import HourlyTotal, InvalidSettingError, Money, Rates

GIB = 1 << 30
LAB = "0.02 EUR per core, 0.005 EUR per GiB, 0.40 EUR per GPU"


def euros(text: str) -> Money:
    return Money(Decimal(text), "EUR")


@pytest.mark.parametrize(
    ("text", "cores", "gib", "gpus", "sum_"),
    [
        (LAB, 4, 8, 0, "0.12 EUR"),
        (LAB, 4, 8, 2, "0.92 EUR"),
        ("0.1 EUR per core", 3, 0, 0, "0.30 EUR"),
        ("0.50 EUR", 64, 512, 8, "0.50 EUR"),
        ("0.50 eur and 0.01 per core hour", 2, 0, 0, "0.52 EUR"),
        ("1 EUR/GiB", 1, 3, 0, "3 EUR"),
        ("free", 4, 8, 1, "free"),
        ("0 EUR", 4, 8, 1, "free"),
    ],
)
def test_parsed_rates_give_the_hourly_price_and_round_trip(text, cores, gib, gpus, sum_):
    needed = Resources(cores * 100, gib * GIB, 0, tuple(Gpu(index=number) for number in range(gpus)))
    rates = Rates.parse(text)
    assert rates.compute_hourly_price(needed).words == sum_
    assert Rates.parse(rates.words).words == rates.words
    assert Rates.parse(rates.document()) == rates


def test_smallest_hourly_price_is_not_rounded_to_zero():
    assert Rates.parse("0.000001 EUR per GiB").compute_hourly_price(Resources(ram_bytes=1)).document() == {
        "amount": "0.000001",
        "currency": "EUR",
    }


@pytest.mark.parametrize(
    "text",
    ["dear", "1", "1 EUR per GB", "1 EUR per core, 2 USD per GPU", "1 EUR per core, 2 EUR per core", "-1 EUR",
     "0.0000001 EUR per core", "1e12 EUR per core", "NaN EUR", "0,5 EUR", ""],
)  # fmt: skip
def test_invalid_price_is_refused(text):
    with pytest.raises(InvalidSettingError):
        Rates.parse(text)


def test_price_from_an_earlier_release_is_read_as_a_fixed_rate():
    stored = {"amount": "0.50", "currency": "EUR"}
    assert Rates.parse(stored).document() == stored
    assert Rates.parse(stored).compute_hourly_price(Resources(400)).document() == stored


@given(st.lists(st.decimals("0", "1000000000", places=6), max_size=20))
def test_total_of_hourly_prices_is_exact(amounts):
    (total,) = HourlyTotal.from_prices([euros("0"), *(Money(amount, "EUR") for amount in amounts)]).amounts
    assert total.amount * 10**6 == sum(int(amount * 10**6) for amount in amounts)


def test_hourly_total_is_formatted_for_mixed_and_unknown_prices():
    assert HourlyTotal.from_prices([euros("0.1"), euros("0.2"), euros("0.06")]).words == "0.36 EUR an hour"
    assert HourlyTotal.from_prices([euros("0"), Money(Decimal(0), "")]).words == "free"
    assert HourlyTotal.from_prices([euros("1"), Money(Decimal(2), "USD")]).words == "1 EUR and 2 USD an hour"
    assert (
        HourlyTotal.from_prices([euros("0.0214748"), None]).words
        == "0.0215 EUR an hour, and 1 part without a price"
    )
    assert HourlyTotal.from_prices([None, None]).words == HourlyTotal.from_prices([]).words == ""


def test_hourly_total_is_compared_exactly_with_a_price_limit():
    limit = euros("0.30")
    assert not HourlyTotal.from_prices([euros("0.1"), euros("0.2")]).is_above_limit(limit)
    assert HourlyTotal.from_prices([euros("0.1"), euros("0.200001")]).is_above_limit(limit)
    assert HourlyTotal.from_prices([Money(Decimal("0.01"), "USD")]).is_above_limit(limit)
    assert not HourlyTotal.from_prices([Money(Decimal(0), ""), None]).is_above_limit(limit)
