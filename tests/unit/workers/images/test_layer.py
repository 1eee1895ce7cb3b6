import io
import tarfile
from pathlib import Path

from workers.images.base_files import BaseImageLayer


def test_library_found_by_relative_rpath_is_stored_once(tmp_path: Path) -> None:
    (tmp_path / "bin").mkdir()
    (tmp_path / "libz.so").touch()
    layer = BaseImageLayer()
    layer.copy(tmp_path / "bin/../libz.so")
    layer.copy(tmp_path / "libz.so")
    with tarfile.open(fileobj=io.BytesIO(layer.build_tar())) as archive:
        names = archive.getnames()
    assert [name for name in names if "libz" in name or ".." in name] == [f"{tmp_path}/libz.so".lstrip("/")]
