"""One parser reads all sizes, and each notation keeps its meaning of a unit."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from capabilities.rules import units


@pytest.mark.parametrize(
    ("text", "size"),
    [
        ("512", 512),
        ("7b", 7),
        ("512m", 512 << 20),
        ("2GB", 2 << 30),
        ("1.5 GiB", 3 << 29),
        ("32768K\n", 32 << 20),
        ("0.3k", 307),
        ("0", 0),
    ],
)
def test_docker_counts_every_unit_in_1024(text, size):
    assert units.parse_binary_size(text) == size


@pytest.mark.parametrize("text", ["", "m", "-1", "1,5g", "2x", "1g 1m", "9000000t", "1e9999"])
def test_other_text_is_no_docker_size(text):
    assert units.parse_binary_size(text) is None


def test_ensemble_counts_gb_in_1000_and_refuses_an_ambiguous_letter():
    assert units.parse_quantity("2GB", units.SIZES, 1) == 2 * 10**9
    with pytest.raises(units.InvalidQuantityError, match="unknown unit 'g'; known: B, KiB, MiB"):
        units.parse_quantity("2g", units.SIZES, 1)


@given(st.integers(0, 1 << 30), st.sampled_from([0, 10, 20, 30]))
def test_exact_size_means_the_same_in_both_notations(count, shift):
    text = units.format_exact_size(count << shift)
    assert units.parse_quantity(text, units.SIZES, units.GIB) == count << shift
    assert units.parse_binary_size(text) == count << shift
