"""The number of copies settles, and does not swing."""

from itertools import pairwise

from hypothesis import given, seed
from hypothesis import strategies as st

from deployments.ensemble.model import AutoscaleSpec
from deployments.scaling.rules import TOLERANCE, ScaleState, compute_next_scale

LOOK_S, SHRINK_S = 5, 60
SPECS = st.builds(
    lambda least, more, target: AutoscaleSpec(least, least + more, target, 0, SHRINK_S * 10**9),
    st.integers(0, 3),
    st.integers(1, 20),
    st.integers(1, 8),
)
LOADS = st.floats(0, 200)


def course(spec, loads, room=1_000):
    """Return the copies after each look, in a pool with `room` for so many."""
    scale, placed, copies = ScaleState(spec.clamp_replicas(0)), spec.clamp_replicas(0), []
    for number, load in enumerate(loads):
        scale = compute_next_scale(
            spec, scale, load, number * LOOK_S, stuck_at=placed if scale.copies > placed else None
        )
        placed = scale.copies if scale.copies <= room else placed
        copies.append(placed)
    return copies


@seed(1)
@given(SPECS, st.lists(LOADS, max_size=40), LOADS)
def test_steady_load_settles_at_enough_replicas_and_no_surplus(spec, past, load):
    (copies,) = set(course(spec, past + [load] * 60)[-30:])
    assert copies == spec.clamp_replicas(copies)
    assert copies == spec.max or load <= copies * spec.requests * TOLERANCE + 1e-9
    assert copies == spec.clamp_replicas(0) or load > (copies - 1) * spec.requests


@seed(2)
@given(SPECS, st.lists(st.one_of(LOADS, st.floats(0, 5), st.none()), min_size=30, max_size=120))
def test_scale_down_only_to_a_count_that_sufficed_for_the_whole_window(spec, loads):
    copies = course(spec, loads)
    for number, (before, after) in enumerate(pairwise(copies), 1):
        if after < before:
            since = number - SHRINK_S // LOOK_S
            assert set(copies[since:number]) == {before}
            assert max(loads[since : number + 1]) <= after * spec.requests + 1e-9


@seed(3)
@given(SPECS, LOADS, st.lists(st.floats(0.96, 1.04), min_size=1, max_size=8))
def test_load_oscillating_around_a_threshold_removes_no_replica(spec, load, factors):
    copies = course(spec, [load * factor for factor in factors for _ in range(20)])
    assert copies == sorted(copies)


@seed(4)
@given(SPECS, st.integers(3, 23))
def test_replica_count_converges_to_the_available_capacity(spec, room):
    copies = course(spec, [1e6] * 150, room)
    assert copies == sorted(copies) and copies[-1] == min(room, spec.max)


def test_scale_up_reaches_the_needed_count_in_one_step():
    assert course(AutoscaleSpec(max=10, requests=2), [1, 12]) == [1, 6]
