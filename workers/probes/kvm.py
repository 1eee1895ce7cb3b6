"""Finds out whether the processor's own virtualisation (KVM) works, by running a short program in a guest.

On some machines /dev/kvm opens and makes guests, but runs them one instruction at a time, so that no system boots. The
program has 300,000 instructions, for which a processor needs less than a millisecond.

The numbers are those of the kernel's interface: https://docs.kernel.org/virt/kvm/api.html
"""

import ctypes
import fcntl
import mmap
import os
import signal
import stat
import struct
import subprocess
import sys
from pathlib import Path

DEVICE = Path("/dev/kvm")
LIMIT_S = 0.1
TIMEOUT_S = 10.0
CREATE_VM, CREATE_VCPU, VCPU_SIZE, RUN = 0xAE01, 0xAE41, 0xAE04, 0xAE80
SET_MEMORY, GET_SREGS, SET_SREGS, SET_REGS = 0x4020AE46, 0x8138AE83, 0x4138AE84, 0x4090AE82
ENDED = 5  # the guest has executed `hlt`
MEMORY_BYTES = 1 << 21
CODE_AT, TABLES_AT = 0x1000, 0x2000
# mov ecx, 100000; again: mov [0x9000], ecx; dec ecx; jnz again; hlt
CODE = b"\xb9" + struct.pack("<I", 100_000) + b"\x89\x0c\x25\x00\x90\x00\x00\xff\xc9\x75\xf5\xf4"


def find_kvm_group(device: Path = DEVICE) -> int | None:
    """Return the group with which a program without rights can use KVM; None if KVM does not work for it."""
    try:
        device_stat = device.stat()
    except OSError:
        return None
    everybody, group = stat.S_IROTH | stat.S_IWOTH, stat.S_IRGRP | stat.S_IWGRP
    if device_stat.st_mode & everybody != everybody and device_stat.st_mode & group != group:
        return None
    try:
        # A process of its own: the signal that ends a slow guest needs a main thread.
        process = subprocess.run(
            [sys.executable, "-I", __file__, str(device)], timeout=TIMEOUT_S, check=False
        )
    except OSError, subprocess.TimeoutExpired:
        return None
    return None if process.returncode else device_stat.st_gid


def run_test_guest(device: str) -> bool:
    """Run the program in a guest, in 64-bit mode. OSError or TimeoutError if that fails or takes too long."""
    kvm = os.open(device, os.O_RDWR | os.O_CLOEXEC)
    machine = fcntl.ioctl(kvm, CREATE_VM, 0)
    memory = mmap.mmap(-1, MEMORY_BYTES)
    address = ctypes.addressof(ctypes.c_char.from_buffer(memory))
    fcntl.ioctl(machine, SET_MEMORY, struct.pack("=IIQQQ", 0, 0, 0, MEMORY_BYTES, address))
    memory[CODE_AT : CODE_AT + len(CODE)] = CODE
    # Three levels of page tables, the last with one page of 2 MiB.
    for place, entry in ((TABLES_AT, 0x3003), (0x3000, 0x4003), (0x4000, 0x83)):
        struct.pack_into("=Q", memory, place, entry)
    processor = fcntl.ioctl(machine, CREATE_VCPU, 0)
    state = mmap.mmap(processor, fcntl.ioctl(kvm, VCPU_SIZE, 0))
    special = bytearray(fcntl.ioctl(processor, GET_SREGS, bytes(312)))
    special[:144] = _pack_segment(11, code=True) + _pack_segment(3, code=False) * 5
    # cr0, cr2, cr3, cr4, cr8 and efer: paging and 64-bit mode are on.
    struct.pack_into("=6Q", special, 224, 0x80000033, 0, TABLES_AT, 0x20, 0, 0x500)
    fcntl.ioctl(processor, SET_SREGS, bytes(special))
    fcntl.ioctl(processor, SET_REGS, struct.pack("=18Q", *[0] * 16, CODE_AT, 2))
    # Processor time, because the machine may be busy.
    signal.signal(signal.SIGPROF, _raise_timeout)
    signal.setitimer(signal.ITIMER_PROF, LIMIT_S)
    fcntl.ioctl(processor, RUN, 0)
    return bool(struct.unpack_from("=I", state, 8)[0] == ENDED)


def _pack_segment(kind: int, *, code: bool) -> bytes:
    """Return a flat segment of memory in the form of KVM."""
    return struct.pack("=QIH10B", 0, 0xFFFFFFFF, 8 if code else 16, kind, 1, 0, not code, 1, code, 1, 0, 0, 0)


def _raise_timeout(*_: object) -> None:
    raise TimeoutError


if __name__ == "__main__":
    try:
        sys.exit(not run_test_guest(sys.argv[1]))
    except OSError:
        sys.exit(1)
