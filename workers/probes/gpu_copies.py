"""Measures how fast an NVIDIA GPU copies within its memory, and prints the result as one JSON document.

It runs as a separate program (`python -I gpu_copies.py SECONDS`), because a driver that hangs, or a context that uses
hundreds of MiB of the GPU, must not stay in a worker. It uses only the standard library and the driver's own library,
which every machine with such a GPU has, unlike CUDA's tools. It measures the first GPU in CUDA_VISIBLE_DEVICES.
"""

import ctypes
import json
import sys
import time

MAX_BYTES = 1 << 30
MIN_BYTES = 16 << 20
COPIES = 16


class DriverError(Exception):
    """The driver refused a call. The text names the call and the reason, and `code` is CUDA's, if any."""

    def __init__(self, message: str, code: int = 0) -> None:
        super().__init__(message)
        self.code = code


def load_cuda_driver(name: str = "libcuda.so.1") -> ctypes.CDLL:
    """Load the driver's library. Raises DriverError."""
    try:
        return ctypes.CDLL(name)
    except OSError as error:
        raise DriverError(str(error)) from None


def call_driver(library: ctypes.CDLL, function: str, *arguments: object) -> None:
    """Call a function of the driver. Raises DriverError with the driver's name of the error."""
    code = getattr(library, function)(*arguments)
    if code:
        name = ctypes.c_char_p()
        library.cuGetErrorName(code, ctypes.byref(name))
        raise DriverError(f"{function}: {(name.value or b'?').decode(errors='replace')} ({code})", code)


def open_first_gpu(library: ctypes.CDLL) -> None:
    """Make the first visible GPU the target of later calls. Raises DriverError."""
    device, context = ctypes.c_int(), ctypes.c_void_p()
    call_driver(library, "cuInit", 0)
    call_driver(library, "cuDeviceGet", ctypes.byref(device), 0)
    call_driver(library, "cuDevicePrimaryCtxRetain", ctypes.byref(context), device)
    call_driver(library, "cuCtxSetCurrent", context)


def measure_copies(library: ctypes.CDLL, seconds: float) -> dict[str, int | float]:
    """Return the size of one copy in bytes, the number of copies, and the seconds they took by the GPU's clock.

    A buffer takes at most an eighth of the free memory, because workloads may need the rest.
    """
    open_first_gpu(library)
    free, total = ctypes.c_size_t(), ctypes.c_size_t()
    call_driver(library, "cuMemGetInfo_v2", ctypes.byref(free), ctypes.byref(total))
    size = min(MAX_BYTES, free.value // 8)
    if size < MIN_BYTES:
        raise DriverError(f"only {free.value >> 20} MiB of the GPU's memory are free")
    source, target = ctypes.c_uint64(), ctypes.c_uint64()
    begin, end = ctypes.c_void_p(), ctypes.c_void_p()
    for pointer in (source, target):
        call_driver(library, "cuMemAlloc_v2", ctypes.byref(pointer), ctypes.c_size_t(size))
        call_driver(library, "cuMemsetD8_v2", pointer, ctypes.c_ubyte(1), ctypes.c_size_t(size))
    for event in (begin, end):
        call_driver(library, "cuEventCreate", ctypes.byref(event), 0)
    done, taken, last = 0, 0.0, time.perf_counter() + seconds
    elapsed = ctypes.c_float()
    warm = False
    while not done or time.perf_counter() < last:
        call_driver(library, "cuEventRecord", begin, None)
        for _ in range(COPIES):
            call_driver(library, "cuMemcpyDtoDAsync_v2", target, source, ctypes.c_size_t(size), None)
        call_driver(library, "cuEventRecord", end, None)
        call_driver(library, "cuEventSynchronize", end)
        call_driver(library, "cuEventElapsedTime", ctypes.byref(elapsed), begin, end)
        if warm:
            done, taken = done + COPIES, taken + elapsed.value / 1_000
        warm = True  # the first round does not count, because the clocks of an idle GPU are low
    return {"size_bytes": size, "copies": done, "seconds": taken}


def main() -> int:
    """Measure and print the result. On failure, write the reason to stderr and return the exit code 1."""
    try:
        measurement = measure_copies(load_cuda_driver(), float(sys.argv[1]))
    except DriverError as reason:
        sys.stderr.write(f"{reason}\n")
        return 1
    sys.stdout.write(json.dumps(measurement) + "\n")
    return 0


if __name__ == "__main__":
    sys.exit(main())
