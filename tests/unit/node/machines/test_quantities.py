"""Sizes, cores and clocks are read exactly, and refused with a sentence."""

from decimal import Decimal

import pytest
from hypothesis import given
from hypothesis import strategies as st

from node.machines.rules.quantities import (
    centicores_to_cores,
    format_byte_size,
    format_cores,
    parse_bytes,
    parse_centicores,
)


@pytest.mark.parametrize(
    ("text", "size"),
    [
        (4, 4 << 30),
        (0.5, 1 << 29),
        ("4", 4 << 30),
        ("4GiB", 4 << 30),
        ("4 gib", 4 << 30),
        ("512MiB", 512 << 20),
        ("10GB", 10_000_000_000),
        ("1.5 TiB", 3 << 39),
        ("1e3 KB", 1_000_000),
        ("7B", 7),
        (4 << 30, 4 << 30),
        ((1 << 53) + 1, (1 << 53) + 1),
    ],
)
def test_sizes_are_parsed_to_bytes(text: object, size: int) -> None:
    assert parse_bytes(text) == size


@pytest.mark.parametrize(
    "bad", ["", "four", "4 XB", "-1", "NaN", "inf", "1e400", None, True, [], "1e999999999"]
)
def test_invalid_size_is_refused_with_the_field_name(bad: object) -> None:
    with pytest.raises(ValueError, match="ram"):
        parse_bytes(bad, "ram")


def test_cores_are_rounded_up_to_hundredths() -> None:
    assert [parse_centicores(v) for v in (1, "0.25", 0.1, "0.001", Decimal("1.999"))] == [100, 25, 10, 1, 200]


@given(st.integers(0, 10**9))
def test_cores_survive_json(centicores: int) -> None:
    assert parse_centicores(centicores_to_cores(centicores)) == centicores


@given(st.integers(0, 1 << 60))
def test_formatted_size_rounds_down_by_default_and_up_on_request(size: int) -> None:
    assert parse_bytes(format_byte_size(size)) <= size <= parse_bytes(format_byte_size(size, up=True))


def test_cores_are_formatted_with_singular_and_plural() -> None:
    assert [format_cores(c) for c in (100, 25, 150, 1000)] == [
        "1 core",
        "0.25 cores",
        "1.5 cores",
        "10 cores",
    ]
