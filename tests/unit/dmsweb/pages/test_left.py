"""The bar of how long something still counts: its marks can be read."""

from __future__ import annotations

from itertools import pairwise

from dmsweb.pages.rules import list_lifetime_marks

# Of 200: what a name of four letters takes in the bar's type.
NAME = 36


def test_names_of_marks_do_not_run_into_each_other():
    assert all(after - before >= NAME for (_, before), (_, after) in pairwise(list_lifetime_marks()))
