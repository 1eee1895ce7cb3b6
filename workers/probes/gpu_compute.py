"""Lets the first GPU in CUDA_VISIBLE_DEVICES square some numbers, and fails unless all results are right.

It is a separate program for the same reasons as `gpu_copies`. The driver itself compiles the kernel.
"""

import ctypes
import sys

from workers.probes.gpu_copies import DriverError, call_driver, load_cuda_driver, open_first_gpu

# Python itself exits with 1 or 2.
EXIT_DRIVER_FAULT = 3
# CUDA's codes for: not initialized, uncorrectable ECC error, launch failed, unknown error.
DRIVER_FAULT_CODES = frozenset({3, 214, 719, 999})
THREADS = 256
KERNEL = b"""
.version 6.0
.target sm_50
.address_size 64
.visible .entry square(.param .u64 results)
{
    .reg .u32 number, product;
    .reg .u64 address;
    ld.param.u64 address, [results];
    cvta.to.global.u64 address, address;
    mov.u32 number, %tid.x;
    mad.wide.u32 address, number, 4, address;
    mul.lo.u32 product, number, number;
    st.global.u32 [address], product;
    ret;
}
"""


def compute_squares(library: ctypes.CDLL) -> list[int]:
    """Return what the GPU makes of the numbers below THREADS. Raise DriverError."""
    open_first_gpu(library)
    module, kernel, on_device = ctypes.c_void_p(), ctypes.c_void_p(), ctypes.c_uint64()
    results = (ctypes.c_uint32 * THREADS)()
    size = ctypes.c_size_t(ctypes.sizeof(results))
    call_driver(library, "cuModuleLoadData", ctypes.byref(module), KERNEL)
    call_driver(library, "cuModuleGetFunction", ctypes.byref(kernel), module, b"square")
    call_driver(library, "cuMemAlloc_v2", ctypes.byref(on_device), size)
    grid, block, arguments = (1, 1, 1), (THREADS, 1, 1), (ctypes.c_void_p * 1)(ctypes.addressof(on_device))
    call_driver(library, "cuLaunchKernel", kernel, *grid, *block, 0, None, arguments, None)
    call_driver(library, "cuMemcpyDtoH_v2", results, on_device, size)  # waits for the kernel
    return list(results)


def main() -> int:
    """Return the exit code. On failure, write the reason to stderr."""
    try:
        squares = compute_squares(load_cuda_driver())
    except DriverError as error:
        sys.stderr.write(f"{error}\n")
        return EXIT_DRIVER_FAULT if error.code in DRIVER_FAULT_CODES else 1
    if squares != [number**2 for number in range(THREADS)]:
        sys.stderr.write("it computes wrong results\n")
        return EXIT_DRIVER_FAULT
    return 0


if __name__ == "__main__":
    sys.exit(main())
