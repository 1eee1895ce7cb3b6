"""Disks from which the smallest guest boots, with GRUB for a BIOS or for UEFI."""

import subprocess
from pathlib import Path

from tests.support.require import require

MIB, SECTOR = 1 << 20, 512
BOOT_CODE_BYTES = 440
EFI_SYSTEM, LINUX = "type=uefi", "type=linux"
# Debian's cloud images write to the screen and to the serial console like this.
MENU = """
if loadfont /unicode.pf2; then set gfxmode=auto; insmod all_video; insmod gfxterm; fi
serial --speed=115200
terminal_output gfxterm serial
set timeout=1
menuentry guest {
  linux /vmlinuz console=tty0 console=ttyS0 quiet
  initrd /initrd
}
"""
MODULES = "part_msdos part_gpt fat normal linux serial terminal font all_video gfxterm"


def write_partitioned_disk(disk: Path, table: str, kind: str, *, code: bytes = b"") -> Path:
    """Write an empty disk with one partition; `code` is the program in its first sector."""
    with disk.open("wb") as file:
        file.truncate(34 * MIB)
    script = f"label: {table}\nstart=2048,size={32 * MIB // SECTOR},{kind}\n"
    subprocess.run([require("sfdisk"), "-q", disk], input=script.encode(), check=True)
    _write(disk, 0, code)
    return disk


def write_grub_disk(folder: Path, *, uefi: bool) -> Path:
    """Write a disk with the kernel and the initrd of `folder`, which only this firmware can boot."""
    modules = Path(require("grub_uefi" if uefi else "grub_bios"))
    disk, core, menu = (folder / name for name in (f"{modules.name}.raw", "BOOTX64.EFI", "grub.cfg"))
    place = ["-p", "/"] if uefi else ["-p", "(hd0,msdos1)/", "biosdisk"]
    _run("grub-mkimage", "-O", modules.name, "-o", core, *place, *MODULES.split())
    menu.write_text(MENU)
    write_partitioned_disk(disk, *(("gpt", EFI_SYSTEM) if uefi else ("dos", LINUX)))
    partition = ["-i", f"{disk}@@1M"]
    _run("mformat", *partition, "-T", str(32 * MIB // SECTOR), "-h", "64", "-s", "32", "::")
    _run(
        "mcopy", *partition, folder / "vmlinuz", folder / "initrd", menu, "/usr/share/grub/unicode.pf2", "::"
    )
    if uefi:
        _run("mmd", *partition, "::EFI", "::EFI/BOOT")
        _run("mcopy", *partition, core, "::EFI/BOOT")
    else:
        _write(disk, 0, (modules / "boot.img").read_bytes()[:BOOT_CODE_BYTES])
        _write(disk, SECTOR, core.read_bytes())
    return disk


def _write(disk: Path, at: int, content: bytes) -> None:
    with disk.open("r+b") as file:
        file.seek(at)
        file.write(content)


def _run(*command: str | Path) -> None:
    subprocess.run(command, check=True)
