"""What containers have closed to the site's own user is measured and deleted all the same."""

import os
import uuid
from pathlib import Path

from deployments.worker_interfaces import ExecCommand
from tests.support.require import require
from workers.docker import browse, folders

MIB = 1 << 20


def test_root_owned_volume_is_measured_and_deleted_through_a_container(tmp_path: Path) -> None:
    require("docker")
    volume = tmp_path / uuid.uuid4().hex
    (volume / "data").mkdir(parents=True)
    (volume / "data" / "table").write_bytes(os.urandom(3 * MIB))
    (volume / "data").chmod(0)
    assert 3 * MIB <= folders.measure_folder_as_root(volume) < 4 * MIB
    assert _read(volume, "/data/table") == (volume / "data" / "table").read_bytes()
    folders.remove_folder_as_root(volume)
    assert not volume.exists() and tmp_path.exists()


def _read(volume: Path, path: str) -> bytes:
    terminal = browse.browse_host_folder(
        folders.ENGINE, volume, ExecCommand(files="read", argv=(path, "0", "0"))
    )
    try:
        return b"".join(chunk for _, chunk in iter(terminal.read, None)).partition(b"\n")[2]
    finally:
        terminal.close()
