"""Gathers the files of the image `dms.local/vm:1`: the machine's own QEMU, with the program that starts a guest."""

import platform
import shutil
from functools import cache
from pathlib import Path
from typing import Final

from docker import APIClient
from docker.errors import DockerException

from deployments.ensemble.workload.virtual_machine import DISKS_FOLDER
from workers.executors.vm.firmware import find_uefi_firmware
from workers.images.base import import_layer_as_image, require_same_platform
from workers.images.base_files import (
    BaseImageLayer,
    build_busybox_layer,
    list_shared_libraries,
    read_program_output,
)

REFERENCE: Final = "dms.local/vm:1"
START: Final = "/bin/start-guest"
ASK: Final = "/bin/ask-agent"
# The only folder in which QEMU can write. The engine makes it for each container, and removes it with it.
FOLDER: Final = DISKS_FOLDER
# The BIOS, that of the video device, and the programs that start a kernel: a bzImage, an ELF file, a Multiboot one.
ROMS: Final = (
    *("bios-256k.bin", "kvmvapic.bin", "vgabios-stdvga.bin"),
    *("linuxboot.bin", "linuxboot_dma.bin", "pvh.bin", "multiboot.bin", "multiboot_dma.bin"),
)
MODULES: Final = ("usr/lib/*/qemu", "usr/lib/qemu", "usr/lib64/qemu")
START_GUEST = r"""#!/bin/sh
# start-guest [DISK IMAGE BYTES].. -- QEMU [ARGUMENT..]: makes the guest's disks and starts QEMU. SIGTERM presses its
# power button. KEPT=1: the folder is a volume, whose disks outlive this container and the images. FIRMWARE: bios, uefi,
# or auto for the one that the first disk needs. UEFI_CODE, UEFI_VARS, UEFI_FORMAT: the machine's UEFI firmware.
fail() { echo "dms: $*" >&2; exit 126; }
make_disk() {
  disk=$1 image=$2 bytes=$3
  if [ -z "$image" ]; then
    qemu-img create -q -f qcow2 $disk "$bytes" || fail "its disk cannot be made"
    return
  fi
  [ -r "$image" ] && [ -f "$image" ] || fail "the image $image is no file that the guest may read"
  format=raw
  [ "$(head -c 3 "$image")" = QFI ] && format=qcow2
  facts=$(qemu-img info -f $format --output=json "$image") || fail "the image cannot be read"
  # An image could name any file in their place.
  case $facts in
    *'"backing-filename"'* | *'"data-file"'*)
      fail "the image needs another file; make it whole: qemu-img convert -O qcow2 IMAGE NEW" ;;
  esac
  needed=$(echo "$facts" | sed -n 's/^    "virtual-size": \([0-9]*\).*/\1/p')
  [ "$needed" -le "$bytes" ] ||
    fail "the image's disk has $((needed >> 20)) MiB, and resources.disk.size leaves $((bytes >> 20)) MiB"
  if [ -n "$KEPT" ]; then
    echo "dms: copying the image to the volume"
    qemu-img convert -f $format -O qcow2 "$image" new.qcow2 && qemu-img resize -q new.qcow2 "$bytes" &&
      mv new.qcow2 $disk
  else
    qemu-img create -q -f qcow2 -b "$image" -F $format $disk "$bytes"
  fi || fail "its disk cannot be made"
}
bytes() { od -An -v -tx1 "$@" sectors | tr -d ' \n'; }
# A disk that a BIOS can boot has a program in its first sector. Some tools write one there that only starts the active
# partition of the older kind of table, which a GPT does not have: those of parted and of Windows.
bios_boots() {
  bytes -N 440 | grep -q '[1-9a-f]' || return 1
  [ "$(bytes -j 512 -N 8)" = 4546492050415254 ] || return 0
  case $(bytes -N 8) in fab800108ed0bc00 | 33c08ed0bc007c8e) return 1 ;; esac
}
has_efi_partition() {
  for entry in 450 466 482 498; do [ "$(bytes -j $entry -N 1)" = ef ] && return 0; done
  bytes -j 1024 | grep -q 28732ac11ff8d211ba4b00a0c93ec93b
}
choose_firmware() {
  qemu-img dd -f qcow2 -O raw bs=512 count=34 if=disk.qcow2 of=sectors || fail "its disk cannot be read"
  if bios_boots; then FIRMWARE=bios
  elif has_efi_partition; then FIRMWARE=uefi
  else echo "dms: the disk has no boot loader, so nothing boots: a bare file system needs kernel_image"
  fi
  rm sectors
}
cd "${GUEST:-/guest}" || exit 1
while [ "$1" != -- ]; do
  [ -e "$1" ] || make_disk "$1" "$2" "$3"
  shift 3
done
shift
[ "$FIRMWARE" = auto ] && choose_firmware
if [ "$FIRMWARE" = uefi ]; then
  [ -r "$UEFI_CODE" ] || fail "the image needs UEFI, and this machine has no such firmware:" \
    "install it there (Debian, Ubuntu: apt install ovmf), and restart the node"
  # The variables hold the guest's boot entries. They fit only a firmware of the same size.
  variables=uefi-$(wc -c < "$UEFI_VARS" | tr -d ' ').$UEFI_FORMAT
  [ -e $variables ] || { cat "$UEFI_VARS" > new.vars && mv new.vars $variables; } || fail "its disk is full"
  set -- "$@" -drive "if=pflash,format=$UEFI_FORMAT,readonly=on,file=$UEFI_CODE" \
    -drive "if=pflash,format=$UEFI_FORMAT,file=$variables"
fi
rm -rf seed monitor.* agent.*
if [ -n "$META_DATA" ]; then
  mkdir seed
  printf '%s' "$META_DATA" > seed/meta-data
  printf '%s' "$USER_DATA" > seed/user-data
fi
mkfifo monitor.in monitor.out agent.in agent.out
exec 3<&0
"$@" <&3 &
guest=$!
trap 'echo system_powerdown > monitor.in' TERM
while kill -0 $guest 2>/dev/null; do wait $guest; code=$?; done
exit $code
"""

ASK_AGENT = r"""#!/bin/sh
# ask-agent SECONDS ID REQUEST: passes a request to the guest agent and prints its answer. The guest may have left
# anything in the pipe, so this first looks for the answer to a request with the number ID. The last request only causes
# another line, for which busybox's sed waits.
cd "${GUEST:-/guest}" || exit 1
sync='{"execute":"guest-sync-delimited","arguments":{"id":%s}}'
printf "\377$sync\n%s\n{\"execute\":\"guest-ping\"}\n" "$2" "$3" > agent.in &
writer=$!
timeout "$1" sed -n "/\"return\": $2}/{n;p;q;}" agent.out | head -c 33554432
kill $writer 2>/dev/null
exit 0
"""


def get_emulator_name() -> str:
    """Return the name of the program that runs guests of this machine's architecture."""
    return f"qemu-system-{platform.machine()}"


def describe_missing_vm_support() -> tuple[str, str]:
    """Return what this machine lacks for virtual machines, and what helps; two empty texts if it lacks nothing."""
    if platform.machine() != "x86_64":
        return f"virtual machines need an x86_64 processor, and this is {platform.machine()}", ""
    for program, package in (
        (get_emulator_name(), "qemu-system-x86"),
        ("qemu-img", "qemu-utils"),
        ("busybox", "busybox-static"),
    ):
        if shutil.which(program) is None:
            return f"{program} is not installed", f"install it (Debian, Ubuntu: apt install {package})"
    return "", ""


@cache
def read_qemu_version() -> str:
    """Return the version of QEMU, such as 7.2.22."""
    words = read_program_output(get_emulator_name(), "--version").partition(" version ")[2].split()
    return words[0].strip("(),") if words else ""


def ensure_vm_image(client: APIClient, *, timeout_s: float) -> None:
    """Make sure that the engine has the image with the machine's current QEMU. The caller must hold a lock."""
    require_same_platform(client, REFERENCE)
    import_layer_as_image(
        client, REFERENCE, _build_layer(), timeout_s=timeout_s, changes=[f"VOLUME {FOLDER}"]
    )


def _build_layer() -> BaseImageLayer:
    layer = build_busybox_layer()
    if layer is None:
        raise DockerException(
            f"{REFERENCE} cannot be built: the busybox here lacks programs; install busybox-static"
        )
    # QEMU looks for its other files relative to its own place.
    programs = [
        _resolve_program_path(Path(path))
        for name in (get_emulator_name(), "qemu-img")
        if (path := shutil.which(name))
    ]
    for program in programs:
        layer.copy(program)
    # Some distributions have parts of QEMU in files of their own, which must lie where it looks for them.
    modules = [file for place in MODULES for file in Path("/").glob(f"{place}/accel-tcg-*.so")]
    for file in (*modules, *list_shared_libraries([*programs, *modules])):
        layer.copy(file)
    folders = [
        Path(line).resolve() for line in read_program_output(get_emulator_name(), "-L", "help").splitlines()
    ]
    for name in ROMS:
        for folder in folders:
            if (folder / name).exists():
                layer.copy(folder / name)
    if firmware := find_uefi_firmware():
        layer.copy(firmware.code)
        layer.copy(firmware.variables)
    layer.add(START.lstrip("/"), START_GUEST.encode(), 0o755)
    layer.add(ASK.lstrip("/"), ASK_AGENT.encode(), 0o755)
    layer.add_folder(FOLDER.lstrip("/"), 0o1777)
    return layer


def _resolve_program_path(program: Path) -> Path:
    """Return where the program lies, even if its folder is a link, such as /bin."""
    return program.parent.resolve() / program.name
