"""Recognizes versions of NVIDIA's container toolkit through which an image can escape. Standard library only."""

import re
import subprocess
from typing import Final

from node.machines.rules.gpus import NVIDIA_HOOK

# It has the fixes for CVE-2024-0132, CVE-2025-23266 and CVE-2026-24260.
FIRST_SAFE_VERSION: Final = (1, 19, 1)
UPDATE_HINT: Final = f"update nvidia-container-toolkit to {'.'.join(map(str, FIRST_SAFE_VERSION))} or later"
# An installation for CDI alone has no hook.
PROGRAMS: Final = (NVIDIA_HOOK, "nvidia-ctk")
TIMEOUT_S: Final = 10.0


def find_unsafe_toolkit_version() -> str:
    """Return the version of the installed toolkit if it has a known escape; otherwise an empty string."""
    for program in PROGRAMS:
        try:
            output = subprocess.run(
                [program, "--version"], capture_output=True, text=True, timeout=TIMEOUT_S, check=False
            ).stdout
        except FileNotFoundError:
            continue
        except OSError, subprocess.TimeoutExpired:
            output = ""
        version = re.search(r"version (\d+\.\d+\.\d+)", output)
        if version is None:
            return "of unknown version"
        if tuple(map(int, version[1].split("."))) < FIRST_SAFE_VERSION:
            return version[1]
    return ""
