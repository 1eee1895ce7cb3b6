"""The probe wakes no card in vain, and tells an allocation's load from that of the desktop."""

import shutil
import subprocess
from dataclasses import replace

import pynvml
import pytest

from node.machines.rules.gpu_state import GpuStatus, find_gpu_states
from node.machines.rules.gpus import Gpu
from tests.support.gpus.machines import DESKTOP, GAME, MACHINES, WINDOWS_DESKTOP, Process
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


@pytest.fixture
def start_program(tmp_path):
    """Return a function that starts a process with a given name, and returns its id."""
    programs = []

    def start(name: str) -> int:
        (tmp_path / name).symlink_to(shutil.which("sh"))
        programs.append(subprocess.Popen([tmp_path / name], stdin=subprocess.PIPE))
        return programs[-1].pid

    yield start
    for program in programs:
        program.communicate()


@pytest.mark.parametrize(
    ("loads", "evicts"),
    [
        pytest.param({"gnome-shell": 30, "firefox": 70}, False, id="video"),
        pytest.param({"a-compositor": 12, "a-browser": 18}, False, id="video in unknown programs"),
        pytest.param({"a-browser": 4_000}, False, id="impossible load"),
        pytest.param({"firefox": 18, "Game.exe": 40}, True, id="game beside a video"),
    ],
)
def test_game_evicts_guests_from_the_gpu_but_a_video_does_not(simulation, start_program, loads, evicts):
    processes = tuple(Process(start_program(name), 400, load, draws=True) for name, load in loads.items())
    simulation.change_card(0, processes=processes)
    assert bool(take_gpu_snapshot().find_cards_used_by_others(set())) == evicts


def test_used_memory_leaves_out_the_reserve_of_the_driver(simulation):
    assert [use.vram_used_bytes >> 20 for use in list_gpu_uses()[:2]] == [DESKTOP.used_mib, 0]


@pytest.mark.parametrize(
    ("processes", "status"),
    [
        pytest.param((WINDOWS_DESKTOP,), GpuStatus.FREE, id="desktop"),
        pytest.param((WINDOWS_DESKTOP, Process(23, 0, draws=True)), GpuStatus.FREE, id="and Xwayland"),
        pytest.param((replace(WINDOWS_DESKTOP, load=98),), GpuStatus.USED_BY_OWNER, id="light game"),
        pytest.param((replace(WINDOWS_DESKTOP, used_mib=6_000),), GpuStatus.USED_BY_OWNER, id="paused game"),
    ],
)
def test_gpu_status_is_detected_under_wsl2(simulation, processes, status):
    simulation.install(MACHINES["Windows PC"])
    simulation.change_card(0, processes=processes)
    (use,) = list_gpu_uses()
    assert [state.status for state in find_gpu_states([use.gpu], [use])] == [status]


def test_job_under_wsl2_is_not_mistaken_for_the_process_with_its_id(simulation):
    simulation.install(MACHINES["Windows PC"])
    simulation.change_card(0, processes=(WINDOWS_DESKTOP, Process(1, 4_000, load=90)))
    snapshot = take_gpu_snapshot()
    assert snapshot.compute_portions([Gpu(uuid=make_uuid(0))], [77])[0]["busy_percent"] == 97
    assert snapshot.find_cards_used_by_others({77}) == []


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
