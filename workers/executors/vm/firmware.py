"""Finds the machine's UEFI firmware for guests, by the descriptions that distributions install for QEMU.

Their format: https://gitlab.com/qemu-project/qemu/-/blob/master/docs/interop/firmware.json
"""

import json
import platform
from collections.abc import Sequence
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Final

FOLDERS: Final = (Path("/usr/share/qemu/firmware"), Path("/usr/local/share/qemu/firmware"))
# A guest with such a firmware would start only what somebody has signed.
SECURE: Final = frozenset({"requires-smm", "secure-boot", "enrolled-keys"})


@dataclass(frozen=True, slots=True)
class UefiFirmware:
    """A firmware: its program, the empty store of variables of which each guest gets a copy, and their format."""

    code: Path
    variables: Path
    format: str

    @property
    def environment(self) -> dict[str, str]:
        """The variables with which `start-guest` finds it."""
        return {"UEFI_CODE": str(self.code), "UEFI_VARS": str(self.variables), "UEFI_FORMAT": self.format}


@cache
def find_uefi_firmware() -> UefiFirmware | None:
    """Return the machine's firmware; None if it has none. The image of the emulator is made once, so this is, too."""
    return search_firmware_folders(FOLDERS)


def search_firmware_folders(folders: Sequence[Path]) -> UefiFirmware | None:
    """Return the first firmware that fits. The names of the descriptions give their order."""
    files = sorted((file for folder in folders for file in folder.glob("*.json")), key=lambda file: file.name)
    return next(filter(None, map(_parse_descriptor, files)), None)


def _parse_descriptor(file: Path) -> UefiFirmware | None:
    try:
        document = json.loads(file.read_text())
        code, variables = (document["mapping"][part] for part in ("executable", "nvram-template"))
        firmware = UefiFirmware(Path(code["filename"]), Path(variables["filename"]), code["format"])
        fits = (
            "uefi" in document["interface-types"]
            and SECURE.isdisjoint(document["features"])
            and variables["format"] == firmware.format
            and any(
                target["architecture"] == platform.machine() and "pc-q35-*" in target["machines"]
                for target in document["targets"]
            )
        )
    except OSError, ValueError, KeyError, TypeError:
        return None
    return firmware if fits and firmware.code.is_file() and firmware.variables.is_file() else None
