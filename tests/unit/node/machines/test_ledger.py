"""The ledger's decisions: nothing is promised twice, and every gap is said."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from node.machines.rules.gpu_state import find_gpu_states
from node.machines.rules.hardware import GpuUse
from node.machines.rules.ledger import (
    Headroom,
    LedgerItem,
    assign_resources,
    build_ledger_view,
    is_same_demand,
    list_duplicate_item_errors,
    set_aside_capacity,
)
from node.machines.rules.resources import (
    CpuTraits,
    Gpu,
    Resources,
    ShortageError,
    subtract_resources,
    sum_resource_amounts,
)

GIB = 1 << 30
CARD = Gpu(0, "NVIDIA", "A100", "GPU-a", vram_bytes=24 * GIB)
SMALL = Gpu(1, "NVIDIA", "T4", "GPU-b", vram_bytes=8 * GIB)
MACHINE = Resources(400, 8 * GIB, 100 * GIB, (CARD, SMALL), CpuTraits(frozenset({"amd64"})))

demands = st.builds(
    Resources,
    cpu_centicores=st.integers(1, 200),
    ram_bytes=st.integers(1, 4).map(lambda n: n * GIB),
    disk_bytes=st.integers(1, 40).map(lambda n: n * GIB),
    gpus=st.lists(st.integers(0, 12).map(lambda n: Gpu(vram_bytes=n * GIB)), max_size=2).map(tuple),
)


@given(st.lists(st.tuples(demands, st.booleans()), max_size=12))
def test_commits_never_exceed_onboarded_resources(steps: list[tuple[Resources, bool]]) -> None:
    lines: list[Resources] = []
    for number, (demand, release) in enumerate(steps):
        if release and lines:
            lines.pop(0)
        view = build_ledger_view(MACHINE, lines, [])
        try:
            lines.append(assign_resources(view, [LedgerItem(str(number), demand)])[str(number)])
        except ShortageError as shortage:
            assert shortage.reasons
    left = subtract_resources(MACHINE, sum_resource_amounts(lines))
    for card in (CARD, SMALL):
        taken = [gpu.vram_bytes for line in lines for gpu in line.gpus if gpu.uuid == card.uuid]
        assert sum(taken) <= card.vram_bytes
    assert build_ledger_view(MACHINE, lines, []).free == left


def test_commit_needs_free_capacity_on_the_hardware() -> None:
    view = build_ledger_view(MACHINE, [], [])
    item = LedgerItem("a", Resources(100, 4 * GIB, 10 * GIB))
    headroom = Headroom(ram_bytes=GIB, disk_bytes=20 * GIB)
    with pytest.raises(ShortageError) as caught:
        assign_resources(view, [item], headroom)
    assert [reason.check for reason in caught.value.reasons] == ["machine.ram"]
    assert "1 GiB available" in caught.value.reasons[0].message


def test_vram_used_by_other_programs_is_not_assigned() -> None:
    view = build_ledger_view(MACHINE, [], [])
    states = find_gpu_states(MACHINE.gpus, [GpuUse(CARD, CARD.vram_bytes - 2 * GIB), GpuUse(SMALL)])
    headroom = Headroom(gpu_vram_bytes={CARD.identity: 2 * GIB}, gpu_states=tuple(states))
    with pytest.raises(ShortageError):
        assign_resources(view, [LedgerItem("a", Resources(gpus=(Gpu(vram_bytes=10 * GIB),)))], headroom)
    assert assign_resources(view, [LedgerItem("a", Resources(gpus=(Gpu(),)))], headroom)["a"].gpus == (SMALL,)
    # What is set aside of a GPU is no more free on the machine than in the ledger.
    _, left = set_aside_capacity(
        view, headroom, [LedgerItem("a", Resources(gpus=(Gpu(model=CARD.model, vram_bytes=GIB),)))]
    )
    assert left.gpu_vram_bytes == {CARD.identity: GIB}


def test_items_of_one_commit_must_fit_together() -> None:
    view = build_ledger_view(MACHINE, [], [])
    items = [LedgerItem(name, Resources(150, GIB, GIB)) for name in "abc"]
    with pytest.raises(ShortageError, match=r"4\.5 cores needed, 4 cores available"):
        assign_resources(view, items)


def test_earlier_item_does_not_take_the_gpu_a_larger_one_needs() -> None:
    view = build_ledger_view(Resources(gpus=(Gpu(0, vram_bytes=8 * GIB), Gpu(1, vram_bytes=8 * GIB))), [], [])
    items = [
        LedgerItem("small", Resources(gpus=(Gpu(vram_bytes=GIB),))),
        LedgerItem("large", Resources(gpus=(Gpu(), Gpu(vram_bytes=7 * GIB)))),
    ]
    assert [gpu.vram_bytes for gpu in assign_resources(view, items)["large"].gpus] == [7 * GIB, 8 * GIB]


def test_other_architecture_is_refused() -> None:
    item = LedgerItem("a", Resources(100, traits=CpuTraits(frozenset({"arm64"}))))
    with pytest.raises(ShortageError, match="arm64 is needed, this machine has amd64"):
        assign_resources(build_ledger_view(MACHINE, [], []), [item])


def test_duplicate_allocations_and_ports_are_refused() -> None:
    items = [LedgerItem("a", Resources(), (8000,)), LedgerItem("a", Resources(), (8000,))]
    assert [reason.check for reason in list_duplicate_item_errors(items)] == ["ledger", "ports"]


def test_unified_gpu_memory_counts_as_ram() -> None:
    card = Gpu(0, "NVIDIA", "GB10", "GPU-s", vram_bytes=100, unified=True)
    onboarded = Resources(100, 80, 0, (card,))
    view = build_ledger_view(onboarded, [], [])
    model, other = Resources(10, 10, 0, (Gpu(vram_bytes=50),)), Resources(10, 10, 0, (Gpu(vram_bytes=20),))
    given = assign_resources(view, [LedgerItem("model", model)])["model"]
    assert (given.ram_bytes, given.gpus[0].vram_bytes) == (60, 50)
    assert is_same_demand(given, (), LedgerItem("model", model))
    left = build_ledger_view(onboarded, [given], [])
    assert left.free.ram_bytes == 20
    with pytest.raises(ShortageError, match="ram"):
        assign_resources(left, [LedgerItem("other", other)])
    assert set_aside_capacity(view, Headroom(), [LedgerItem("model", model)])[0].free.ram_bytes == 20
    # Whoever takes the whole GPU says with `ram` how much memory that is.
    assert (
        assign_resources(view, [LedgerItem("whole", Resources(10, 70, 0, (Gpu(),)))])["whole"].ram_bytes == 70
    )
