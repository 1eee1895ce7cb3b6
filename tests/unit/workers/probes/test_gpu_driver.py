"""A hanging NVIDIA driver blocks neither the node nor the exit of a command."""

import os
import subprocess
import sys
import threading
from dataclasses import replace

from capabilities.config.numbers import NUMBERS
from tests.support.gpus.fake_nvml import FakeNvml
from tests.support.services import wait_for
from workers.probes import gpu_driver
from workers.probes.gpu import read_gpu_processes, read_gpus

DOCTOR = """
import threading, pynvml
from dmsweb.launch.doctor.gpu import check_gpu_toolkit
pynvml.nvmlInit = threading.Event().wait
print(check_gpu_toolkit())
"""


class HangingDriver(FakeNvml):
    def __init__(self):
        super().__init__()
        self.recovered = threading.Event()

    def nvmlInit(self):  # noqa: N802
        super().nvmlInit()
        self.recovered.wait(30)


def test_hanging_driver_is_called_once_and_used_again_when_it_recovers(tmp_path, monkeypatch):
    driver = HangingDriver()
    with monkeypatch.context() as patch:
        patch.setattr(gpu_driver, "NUMBERS", replace(NUMBERS, gpu_driver_timeout_s=0.05))
        try:
            for _ in range(3):
                assert read_gpus(driver, tmp_path).driver_problem == gpu_driver.DRIVER_HANGS
                assert read_gpu_processes(driver) == {}
            wait_for(lambda: driver.open)
            assert driver.open == 1
        finally:
            driver.recovered.set()
    assert len(wait_for(lambda: read_gpus(driver, tmp_path).uses)) == 2


def test_doctor_reports_a_hanging_driver_and_exits():
    environment = {**os.environ, "DMS_GPU_DRIVER_TIMEOUT_S": "0.1"}
    output = subprocess.check_output([sys.executable, "-c", DOCTOR], env=environment, text=True, timeout=60)
    assert gpu_driver.DRIVER_HANGS in output
