"""Cutting and slowing links: what a person writes, and the rules that come of it."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from capabilities.rules.refusal import Refusal
from dmsweb.testbed.rules import (
    CUT,
    SLOW,
    LinkConditions,
    build_routing_rules,
    list_all_pairs,
    make_pair,
    parse_link_pairs,
    parse_partition,
)

NAMES = [f"site{number}" for number in range(1, 8)]
ADDRESSES = {name: f"10.64.0.{number}" for number, name in enumerate(NAMES, 1)}
# Who is on which side; None: on none.
SIDES = st.lists(st.none() | st.integers(0, 3), min_size=len(NAMES), max_size=len(NAMES))
LINKS = st.sets(st.sampled_from(sorted(list_all_pairs(NAMES))))


def sides(chosen):
    return [[name for name, side in zip(NAMES, chosen, strict=True) if side == one] for one in range(4)]


@given(SIDES)
def test_partition_cuts_only_links_between_its_sides(chosen):
    named = [side for side in sides(chosen) if side]
    text = " | ".join(", ".join(side) for side in named)
    if len(named) < 2:
        with pytest.raises(Refusal):
            parse_partition(text, NAMES)
        return
    cut = parse_partition(text, NAMES)
    on = dict(zip(NAMES, chosen, strict=True))
    for one, other in list_all_pairs(NAMES):
        apart = on[one] is not None and on[other] is not None and on[one] != on[other]
        assert ((one, other) in cut) is apart


@pytest.mark.parametrize(
    ("text", "says"),
    [
        ("site1", "not name two sides"),
        ("site1|", "not name two sides"),
        ("|", "not name two sides"),
        ("site1|site1", "site1 cannot be on two sides"),
        ("site1,site2|site3,site2", "site2 cannot be on two sides"),
        ("site1|site9", "no site 'site9'"),
    ],
)
def test_invalid_partition_is_refused_with_a_hint(text, says):
    with pytest.raises(Refusal, match=says) as refused:
        parse_partition(text, NAMES)
    assert refused.value.hint


def test_link_option_selects_one_link_or_all_links_of_a_site():
    assert parse_link_pairs("site2-site1", NAMES) == {("site1", "site2")}
    assert parse_link_pairs("site3", NAMES) == {make_pair("site3", name) for name in NAMES if name != "site3"}
    for text in ("site1-site1", "site1-site2-site3", "", "-", "site1-other"):
        with pytest.raises(Refusal):
            parse_link_pairs(text, NAMES)


@given(
    LINKS, st.dictionaries(st.sampled_from(sorted(list_all_pairs(NAMES))), st.floats(0.5, 9000), max_size=9)
)
def test_link_rules_apply_in_both_directions_and_only_to_chosen_pairs(cut, slow):
    links = LinkConditions().with_cuts(cut)
    for link, delay in slow.items():
        links = links.with_delay([link], delay)
    found = build_routing_rules(links, ADDRESSES)
    ways = {(ADDRESSES[a], ADDRESSES[b]) for one in list_all_pairs(NAMES) for a, b in (one, one[::-1])}
    for source, target in ways:
        names = make_pair(*(name for name in NAMES if ADDRESSES[name] in (source, target)))
        assert ((CUT, source, target) in found) is (names in cut)
        assert ((SLOW, source, target) in found) is (names in slow)
    assert len(found) == 2 * (len(cut) + len(slow))
    assert LinkConditions.from_document(links.document()) == links


@given(LINKS, LINKS)
def test_healing_a_partition_keeps_link_delays(cut, slow):
    links = LinkConditions().with_delay(slow, 20.0).with_cuts(cut)
    assert links.with_cuts(()) == LinkConditions().with_delay(slow, 20.0)
    assert links.with_delay(slow, 0.0) == LinkConditions().with_cuts(cut)
