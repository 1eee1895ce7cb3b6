"""Roles as sets of paths."""

from hypothesis import given
from hypothesis import strategies as st

from capabilities.people.rules import (
    ADMIN,
    BUILT_IN_ROLES,
    DEPLOYER,
    OPERATOR,
    VIEWER,
    check_capability_paths,
    check_role_name,
    has_same_capabilities,
    list_missing_capabilities,
    normalize_capabilities,
)
from capabilities.token.rules.chains import covered

SEGMENTS = st.lists(st.sampled_from(["dms", "node", "a", "ab", "b"]), min_size=0, max_size=4)
PATHS = st.lists(SEGMENTS.map(lambda parts: "/" + "/".join(parts)), max_size=8)


@given(PATHS)
def test_normalized_capabilities_are_equivalent_and_not_redundant(paths):
    short = normalize_capabilities(paths)
    assert covered(short, paths)
    assert covered(tuple(paths), short)
    assert normalize_capabilities(short) == short
    for path in short:
        assert not covered(tuple(other for other in short if other != path), [path])


@given(PATHS, PATHS)
def test_missing_capabilities_are_exactly_the_uncovered_ones(held, wanted):
    lacking = list_missing_capabilities(held, wanted)
    assert covered((*held, *lacking), wanted)
    assert all(not covered(tuple(held), [path]) for path in lacking)
    assert has_same_capabilities(held, (*held, *normalize_capabilities(held)))


def test_each_built_in_role_includes_the_previous_role():
    order = [BUILT_IN_ROLES[name].capabilities for name in (VIEWER, DEPLOYER, OPERATOR, ADMIN)]
    for less, more in zip(order, order[1:], strict=False):
        assert list_missing_capabilities(more, less) == ()
        assert list_missing_capabilities(less, more) != ()
    for built in BUILT_IN_ROLES.values():
        assert check_capability_paths(built.capabilities) == []


def test_invalid_role_names_and_capability_paths_are_reported():
    assert [check_role_name(name) == [] for name in ("a", "on-call2", "A", "", "1a", "a b", "x" * 33)] == [
        True,
        True,
        False,
        False,
        False,
        False,
        False,
    ]
    for bad in ("", "dms", "/dms/", "//", "/a b", "/é", "/" + "a" * 300):
        assert check_capability_paths([bad]), bad
    assert check_capability_paths([])
    assert check_capability_paths(["/"]) == []
