"""The probe wakes no card in vain, and tells an allocation's load from that of the desktop."""

from __future__ import annotations

import pynvml
import pytest

from node.machine.rules.gpus import Gpu
from tests.support.gpus.machines import DESKTOP, GAME, MACHINES, Process
from tests.support.gpus.simulation import make_uuid
from workers.probes.gpu import GpuProbe, list_gpu_uses
from workers.probes.gpu_use import take_gpu_snapshot


def test_versions_and_integrated_graphics_are_probed(simulation):
    card, _, graphics = (use.gpu for use in list_gpu_uses())
    assert card.traits.summary == "driver 550.163.01, CUDA 12.4, compute capability 8.6"
    assert Gpu.parse(card.document()).traits == card.traits
    assert (card.traits.integrated, graphics.traits.integrated) == (False, True)


@pytest.mark.parametrize(
    ("is_offered", "power_state", "asks"),
    [(True, "active", True), (True, "suspended", False), (False, "active", False)],
)
def test_driver_is_asked_only_about_offered_cards_that_are_awake(simulation, is_offered, power_state, asks):
    simulation.install(MACHINES["laptop"])
    probe = GpuProbe(lambda: is_offered)
    probe.read()
    simulation.set_power_state(0, power_state)
    simulation.change_card(0, processes=(GAME,))
    assert (probe.read().uses[0].busy_percent == GAME.load) == asks


@pytest.mark.parametrize(
    ("processes", "load"),
    [
        ((DESKTOP,), 0),
        ((DESKTOP, Process(77, 900)), 0),
        ((DESKTOP, Process(77, 900, load=60)), 60),
        ((Process(1 << 23, 900, load=60),), 60),  # an id of another namespace, which may be the allocation's
    ],
)
def test_load_of_an_allocation_leaves_out_the_desktop(simulation, processes, load):
    simulation.change_card(0, processes=processes)
    assert take_gpu_snapshot().compute_portions([Gpu(uuid=make_uuid(0))], [77])[0]["busy_percent"] == load


def test_slice_without_processes_is_idle(simulation):
    simulation.install(MACHINES["MIG"])
    assert take_gpu_snapshot().compute_portions([Gpu(uuid=make_uuid(2, "MIG"))], [77])[0]["busy_percent"] == 0


def test_old_driver_without_lists_of_processes_still_has_its_cards(simulation, monkeypatch):
    library = pynvml.nvmlLib

    class OldLibrary:
        def __getattr__(self, name):
            return getattr(library, name.replace("RunningProcesses_v3", "Missing"))

    monkeypatch.setattr(pynvml, "nvmlLib", OldLibrary())
    assert [use.process_count for use in list_gpu_uses()] == [None] * 3
    assert take_gpu_snapshot().by_process == {}
