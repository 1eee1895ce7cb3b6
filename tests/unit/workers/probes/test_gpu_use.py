"""Whose a GPU's memory is, against a stand-in for NVML: no GPU exists on a test machine.

A contract test: the names that the stand-in adds are checked against the real `nvidia-ml-py`.
"""

import pynvml

from node.machines.rules.gpus import Gpu
from tests.support.gpus.fake_nvml import GIB, HELD, BusyNvml, FakeNvml
from workers.probes.gpu_use import take_gpu_snapshot


def test_process_query_function_exists_in_the_real_nvml_module() -> None:
    assert hasattr(pynvml, "nvmlDeviceGetComputeRunningProcesses_v3")


def test_an_allocation_gets_its_own_memory_and_the_load_of_the_card() -> None:
    library = BusyNvml()
    (portion,) = take_gpu_snapshot(library).compute_portions([HELD], (7, 1234))
    assert (portion["index"], portion["busy_percent"]) == (0, 37.0)
    assert (portion["vram_used_bytes"], portion["vram_granted_bytes"]) == (GIB, 8 * GIB)
    assert library.open == 0


def test_allocation_gpu_memory_is_unknown_if_the_driver_does_not_report_it() -> None:
    (portion,) = take_gpu_snapshot(BusyNvml()).compute_portions([Gpu(uuid="GPU-1")], (9,))
    assert portion["vram_used_bytes"] is None
    assert portion["vram_used_by_all_bytes"] == GIB
    assert portion["busy_percent"] is None


def test_lost_card_or_missing_driver_gives_no_usage_and_no_error() -> None:
    assert take_gpu_snapshot(BusyNvml(broken=0)).compute_portions([HELD], (7,)) == []
    none = BusyNvml(init_error=FakeNvml.NVMLError_LibraryNotFound())
    assert take_gpu_snapshot(none).compute_portions([HELD], (7,)) == []
