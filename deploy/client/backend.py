"""The build backend (PEP 517) of the client package. It builds wheels only, from a whole checkout."""

from __future__ import annotations

import sys
from pathlib import Path


def build_wheel(
    wheel_directory: str, config_settings: object = None, metadata_directory: object = None
) -> str:
    """Write the wheel into the folder, and return its file name."""
    if sys.version_info < (3, 15):  # noqa: UP036 - pip learns the required version only from the wheel
        raise SystemExit("dmsweb-client needs Python 3.15 or later")
    sys.path.insert(0, str(Path(__file__).resolve().parents[2]))
    from dmsweb.client_package.wheel import build_client_wheel

    wheel = build_client_wheel()
    Path(wheel_directory, wheel.filename).write_bytes(wheel.content)
    return wheel.filename
