"""The queue's rule, on simulated machines: who goes ahead, and how long the first one waits at most."""

from collections.abc import Callable
from dataclasses import dataclass, replace

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from deployments.queue.rules import (
    MOMENTS_MAX,
    CapacityForecast,
    ExpectedRelease,
    QueuedDemand,
    QueueTurn,
    schedule_queue,
)
from deployments.rules.demand import Demand, FreeCapacity, exceeds_total_capacity
from node.machines.rules.gpus import Gpu
from node.machines.rules.ledger import UNKNOWN_HEADROOM, Headroom, build_ledger_view
from node.machines.rules.resources import Resources, sum_resource_amounts
from tests.support.examples import count_examples

pytestmark = pytest.mark.ci

TOTAL = Resources(8, 8, 8)
CARD = Gpu(0, "NVIDIA", "A100", "GPU-a", "0000:01:00.0", 40)
HOUR = 6  # the simulations count in ten minutes


def room(
    used: list[Resources], total: Resources = TOTAL, headroom: Headroom = UNKNOWN_HEADROOM, **more
) -> FreeCapacity:
    return FreeCapacity(build_ledger_view(total, [], used), headroom, **more)


def demand(cpu: int, ram: int = 1, disk: int = 1, **more) -> Demand:
    return Demand((Resources(cpu, ram, disk),), **more)


def turns(
    free: FreeCapacity,
    *queue: tuple[str, Demand],
    endings: tuple[ExpectedRelease, ...] = (),
    waited: float = 0,
) -> dict[str, QueueTurn]:
    outlook = CapacityForecast(free, endings, starvation_s=HOUR)
    return alone(outlook, [QueuedDemand(key, demand, waited) for key, demand in queue])


def alone(outlook: CapacityForecast, queue: list[QueuedDemand]) -> dict[str, QueueTurn]:
    """Return the turns on a site with one node."""
    return {key: turn for key, (_, turn) in schedule_queue([outlook], queue).items()}


def starting(found: dict[str, QueueTurn]) -> list[str]:
    return [key for key, turn in found.items() if turn.starts_at == 0]


@dataclass(frozen=True)
class Job:
    """`lasts`: its real running time; `most`: its max_runtime, None for a service."""

    arrives: int
    needs: Resources
    lasts: int
    most: int | None


SIZES = st.builds(Resources, st.integers(1, 8), st.integers(1, 8), st.integers(1, 8))
BATCH = st.builds(
    lambda arrives, needs, lasts, spare: Job(arrives, needs, lasts, lasts + spare),
    st.integers(0, 9), SIZES, st.integers(1, 9), st.sampled_from([0, 0, 2]),
)  # fmt: skip
SERVICE = st.builds(Job, st.integers(0, 9), SIZES, st.integers(1, 20), st.none())


def simulate(
    jobs: list[Job], each: Callable[[int, dict[str, QueueTurn]], None] = lambda *_: None
) -> list[int]:
    """Return when each job starts. `each` sees all moments at which a job arrives or ends: the time and the turns."""
    order = sorted(range(len(jobs)), key=lambda number: (jobs[number].arrives, number))
    started: dict[int, int] = {}
    now = min(job.arrives for job in jobs)
    while len(started) < len(jobs):
        live = {n: at for n, at in started.items() if now < at + jobs[n].lasts}
        endings = [
            ExpectedRelease(at + most, jobs[n].needs)
            for n, at in live.items()
            if (most := jobs[n].most) is not None
        ]
        outlook = CapacityForecast(room([jobs[n].needs for n in live]), endings, now=now, starvation_s=HOUR)
        queue = [
            QueuedDemand(str(n), Demand((jobs[n].needs,), lasts_s=jobs[n].most), now - jobs[n].arrives)
            for n in order
            if jobs[n].arrives <= now and n not in started
        ]
        found = alone(outlook, queue)
        each(now, found)
        started |= {int(key): now for key, turn in found.items() if turn.starts_at == now}
        events = [*(job.arrives for job in jobs), *(at + jobs[n].lasts for n, at in started.items())]
        later = [at for at in events if at > now]
        assert later or len(started) == len(jobs), "somebody waits for ever"
        now = min(later, default=now)
    return [started[number] for number in range(len(jobs))]


@settings(max_examples=count_examples(200), deadline=None)
@given(st.lists(st.one_of(BATCH, BATCH, SERVICE), min_size=2, max_size=9))
def test_no_job_delays_the_predicted_start_of_the_queue_head(jobs) -> None:
    foreseen: dict[str, float] = {}

    def each(now: int, found: dict[str, QueueTurn]) -> None:
        first = next(iter(found), None)
        if first is not None and (at := found[first].starts_at) is not None:
            assert at <= foreseen.get(first, at)
            foreseen[first] = at

    starts = simulate(jobs, each)
    assert all(starts[int(key)] <= at for key, at in foreseen.items())


STREAM = [Job(arrives, Resources(1, 1, 1), 20, None) for arrives in range(1, 16)]


@settings(max_examples=count_examples(200), deadline=None)
@given(st.integers(5, 8), st.lists(st.one_of(BATCH, SERVICE, SERVICE), min_size=2, max_size=9))
@example(8, STREAM)
def test_job_blocked_by_services_starts_within_an_hour_after_they_end(cores, others) -> None:
    # A service has half of the machine for two hours, and the first one waits for more than the other half.
    first = Job(0, Resources(cores, 1, 1), 1, 1)
    jobs = [Job(0, Resources(4, 4, 4), 2 * HOUR, None), first]
    jobs += [replace(one, arrives=one.arrives + 1) for one in others]
    starts = simulate(jobs)
    # Only those that have started in its first hour may keep it waiting, and others for an hour at most.
    early = [(job, at) for job, at in zip(jobs, starts, strict=True) if job is not first and at < HOUR]

    def has_room(now: int) -> bool:
        return max(_sum([first.needs, *(job.needs for job, at in early if now < at + job.lasts)])) <= 8

    made_room = next(now for now in range(HOUR, 1_000) if has_room(now))
    assert starts[1] <= made_room + HOUR


def _sum(parts: list[Resources]) -> tuple[int, int, int]:
    total = sum_resource_amounts(parts)
    return total.cpu_centicores, total.ram_bytes, total.disk_bytes


def test_small_jobs_overtake_a_large_one_without_delaying_it() -> None:
    """A day of a busy machine: the queue loses no time to the job that needs all of it."""
    jobs = [
        Job(0, Resources(6, 1, 1), 50, 50),
        Job(1, Resources(8, 1, 1), 20, 20),
        *(Job(2 + n, Resources(2, 1, 1), 10, 10) for n in range(6)),
    ]
    starts = simulate(jobs)
    assert starts[:2] == [0, 50]
    assert starts[2:] == [2, 12, 22, 32, 70, 70]


@settings(max_examples=count_examples(100), deadline=None)
@given(st.lists(SIZES, max_size=6), st.lists(st.tuples(*[st.integers(1, 4)] * 3), max_size=2))
def test_queue_never_starts_more_than_the_free_capacity(queue, used) -> None:
    held = [Resources(*item) for item in used]
    found = turns(room(held), *((str(n), Demand((item,))) for n, item in enumerate(queue)))
    assert max(_sum([*held, *(queue[int(key)] for key in starting(found))])) <= 8


def test_job_overtakes_only_if_it_ends_in_time_or_fits_beside_the_head() -> None:
    endings = (ExpectedRelease(30, Resources(6, 1, 1)),)
    first = ("first", demand(6, ram=2))
    for name, one, goes in (
        ("beside", demand(2), True),
        ("not beside", demand(2, ram=7), False),
        ("not beside, but in time", demand(2, ram=7, lasts_s=30), True),
    ):
        found = turns(room([Resources(6, 1, 1)]), first, (name, one), endings=endings)
        assert (name in starting(found)) is goes, name
        assert found["first"].starts_at == 30
        assert found[name].behind == (() if goes else ("first",))


@pytest.mark.parametrize(("waited", "passes"), [(0, ["short", "long", "service"]), (HOUR, ["short"])])
def test_job_blocked_by_a_service_lets_others_overtake_for_an_hour(waited: float, passes: list[str]) -> None:
    free = room([Resources(4, 1, 1)])
    for name, lasts in (("short", HOUR), ("long", HOUR + 1), ("service", None)):
        found = turns(free, ("first", demand(6)), (name, demand(2, lasts_s=lasts)), waited=waited)
        assert found["first"].starts_at is None
        assert (name in starting(found)) is (name in passes)
        assert found["first"].missing[0].check == "cpu"


def test_resources_that_the_queue_head_does_not_need_go_to_others() -> None:
    total = replace(TOTAL, gpus=(CARD,))
    wants_gpu = Demand((Resources(2, 1, 1, (CARD,)),))
    queue = [("gpu", wants_gpu), ("small", demand(6)), ("large", demand(1)), ("other gpu", wants_gpu)]
    taken = FreeCapacity(build_ledger_view(total, [], [Resources(gpus=(CARD,))]), UNKNOWN_HEADROOM)
    assert starting(turns(taken, *queue, waited=HOUR)) == ["small"]
    assert starting(turns(taken, *queue, endings=(ExpectedRelease(9, Resources(gpus=(CARD,))),))) == ["small"]
    assert starting(turns(FreeCapacity(build_ledger_view(total, [], []), UNKNOWN_HEADROOM), *queue)) == [
        "gpu",
        "small",
    ]


def test_queue_considers_ports_and_hardware_headroom() -> None:
    queue = [
        ("first", demand(1, static=frozenset({80}))),
        ("second", demand(1, static=frozenset({80}))),
        ("third", demand(1)),
    ]
    assert starting(turns(room([]), *queue)) == ["first", "third"]
    freed = turns(
        room([], taken=frozenset({80})), *queue, endings=(ExpectedRelease(9, Resources(), frozenset({80})),)
    )
    assert (starting(freed), freed["first"].starts_at) == (["third"], 9)
    assert starting(turns(room([], headroom=Headroom(ram_bytes=2)), *queue)) == ["first", "third"]
    few = turns(room([], ports=1), ("two", demand(1, dynamic=2)), ("none", demand(1)))
    assert starting(few) == ["none"]


def test_held_job_does_not_block_the_machine() -> None:
    outlook = CapacityForecast(room([]), starvation_s=HOUR)
    assert outlook.enqueue(QueuedDemand("at night", demand(8)), held=True).starts_at is None
    assert outlook.enqueue(QueuedDemand("now", demand(8))).starts_at == 0


def test_predicted_start_with_many_releases_is_never_late() -> None:
    endings = tuple(ExpectedRelease(at, Resources(1)) for at in range(1, 5 * MOMENTS_MAX))
    total = Resources(len(endings), 8, 8)
    for cores in (1, 7, len(endings)):
        free = FreeCapacity(build_ledger_view(total, [], [Resources(len(endings))]), UNKNOWN_HEADROOM)
        starts_at = turns(free, ("first", demand(cores)), endings=endings)["first"].starts_at
        assert starts_at is not None and cores - 5 <= starts_at <= cores


CARDS = st.lists(st.sampled_from([CARD, replace(CARD, vram_bytes=10)]), max_size=1).map(tuple)
PARTS = st.lists(
    st.builds(Resources, st.integers(0, 4), st.integers(0, 4), st.integers(0, 4), CARDS), max_size=2
)


@settings(max_examples=count_examples(100), deadline=None)
@given(st.lists(PARTS, max_size=4), st.sampled_from([0.0, HOUR]))
def test_subtracting_the_surplus_leaves_the_capacity_kept_for_the_queue(many, waited) -> None:
    free = room([Resources(2, 2, 2)], replace(TOTAL, gpus=(CARD,)))
    outlook = CapacityForecast(free, starvation_s=HOUR)
    alone(outlook, [QueuedDemand(str(n), Demand(tuple(parts)), waited) for n, parts in enumerate(many)])
    left = outlook.compute_capacity(None)
    assert free.subtract(Demand((free.compute_surplus(left),))).view.free == left.view.free


def test_demand_above_total_capacity_is_detected() -> None:
    assert exceeds_total_capacity(build_ledger_view(TOTAL, [], [Resources(8, 8, 8)]), demand(9))
    assert not exceeds_total_capacity(build_ledger_view(TOTAL, [], [Resources(8, 8, 8)]), demand(8))


@given(
    st.lists(st.tuples(st.integers(0, 10**9), *[st.integers(0, 1 << 60)] * 2), max_size=3),
    st.sets(st.integers(1, 65_535)),
    st.integers(0, 9),
    st.sampled_from([None, 60.0]),
)
def test_demand_survives_a_document_round_trip(parts, static, dynamic, lasts_s) -> None:
    known = Demand(
        tuple(Resources(*part) for part in parts), frozenset(static), dynamic, frozenset({"docker"}), lasts_s
    )
    assert Demand.parse(known.document()) == known
    assert Demand.parse({}) == Demand()
