"""Tells the libraries of a job how many cores it may use.

They count the cores of the machine. Under a lower limit, their threads use up the job's time by waiting for each other.
"""

import math
from collections.abc import Iterable, Sequence
from typing import Final

import psutil

from capabilities.rules.variables import parse_variables

# PyTorch, OpenBLAS, MKL and `nproc` read the first, and `os.cpu_count` reads the second from Python 3.13 on.
OPENMP, PYTHON = "OMP_NUM_THREADS", "PYTHON_CPU_COUNT"
# It gives each of its processes one thread, but only if the variable is not set.
TORCHRUN_NAMES: Final = ("torchrun", "torch.distributed.run", "torch.distributed.launch")


def list_thread_variables(
    limit_centicores: int, environment: Iterable[str], command: Sequence[str]
) -> list[str]:
    """Return the `NAME=value` entries to add to a job. `environment` has those of its image and its own."""
    cores, threads = math.ceil(limit_centicores / 100), psutil.cpu_count() or 0
    machine_defaults = {OPENMP: psutil.cpu_count(logical=False) or threads, PYTHON: threads}
    chosen = set(parse_variables(environment))
    if any(name in word for word in command for name in TORCHRUN_NAMES):
        chosen.add(OPENMP)
    return [
        f"{name}={cores}"
        for name, default in machine_defaults.items()
        if 0 < cores < default and name not in chosen
    ]
