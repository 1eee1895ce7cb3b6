"""The bar of how long something still counts: its marks can be read."""

from itertools import pairwise

from dmsweb.pages.rules import list_lifetime_marks

# Of 200: what a name of four letters takes in the bar's type.
NAME = 36


def test_lifetime_bar_labels_do_not_overlap():
    assert all(after - before >= NAME for (_, before), (_, after) in pairwise(list_lifetime_marks()))
