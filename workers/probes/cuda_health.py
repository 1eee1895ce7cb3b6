"""Checks that CUDA works. It can be dead after a suspend, while NVML still reports a healthy card."""

import os
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from capabilities.config.numbers import NUMBERS
from workers.probes import gpu_compute
from workers.probes.gpu_driver import DriverError, call_driver

SOURCE_ROOT: Final = Path(__file__).parents[2]


@dataclass(frozen=True, slots=True)
class ComputeFailure:
    """Why the test computation failed. The driver is not to blame for a full card or a missing library."""

    reason: str
    is_driver_fault: bool


def run_test_computation(device_id: str) -> ComputeFailure | None:
    """Run a small computation on an NVIDIA GPU in a new process. Return None if its results are right."""

    def run_program() -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [sys.executable, "-m", gpu_compute.__name__],
            cwd=SOURCE_ROOT,
            env=os.environ | {"CUDA_VISIBLE_DEVICES": device_id},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=2 * NUMBERS.gpu_driver_timeout_s,
            check=False,
        )

    try:
        # A process that hangs inside the driver cannot be killed, so its own timeout is not enough.
        completed = call_driver(run_program)
    except DriverError as error:
        return ComputeFailure(str(error), is_driver_fault=True)
    if completed.returncode == 0:
        return None
    reason = completed.stderr.strip().rpartition("\n")[2] or f"exit code {completed.returncode}"
    return ComputeFailure(reason, is_driver_fault=completed.returncode == gpu_compute.EXIT_DRIVER_FAULT)
