import io
import sysconfig
import tarfile
from pathlib import Path

from tests.support.folders import write_files
from workers.images.base import WITH_PYTHON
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


def list_links(layer: BaseImageLayer) -> dict[str, str]:
    with tarfile.open(fileobj=io.BytesIO(layer.build_tar())) as archive:
        return {entry.name: entry.linkname for entry in archive if entry.issym()}


def test_program_with_several_names_is_stored_once(tmp_path: Path) -> None:
    (tmp_path / "cat").touch()
    (tmp_path / "sed").touch()
    (tmp_path / "ls").hardlink_to(tmp_path / "cat")
    layer = BaseImageLayer()
    layer.copy_programs({name: tmp_path / name for name in ("cat", "ls", "sed")})
    assert list_links(layer) == {"bin/ls": "cat"}


def test_library_outside_the_default_folders_is_linked_beside_libc(tmp_path: Path) -> None:
    libc, libpython = tmp_path / "lib/libc.so.6", tmp_path / "local/libpython3.so"
    for library in (libc, libpython):
        library.parent.mkdir()
        library.touch()
    layer = BaseImageLayer()
    layer.copy_libraries([libc, libpython])
    assert list_links(layer) == {f"{tmp_path}/lib/libpython3.so".lstrip("/"): str(libpython)}


def test_common_terminals_are_copied_from_both_layouts_of_terminfo(tmp_path: Path) -> None:
    write_files(tmp_path, dict.fromkeys(("debian/x/xterm", "conda/64/dumb", "conda/61/adm3a"), ""))
    layer = BaseImageLayer()
    layer.copy_terminals(tmp_path / name for name in ("debian", "conda", "missing"))
    with tarfile.open(fileobj=io.BytesIO(layer.build_tar())) as archive:
        files = [Path("/", entry.name) for entry in archive if entry.isfile()]
    copied = [file for file in files if file.is_relative_to(tmp_path)]
    assert copied == [tmp_path / "conda/64/dumb", tmp_path / "debian/x/xterm"]


def test_name_of_the_helper_image_changes_with_the_sites_python() -> None:
    """Else an upgraded site would run its programs with the Python of an earlier release."""
    assert WITH_PYTHON.endswith(f":{sysconfig.get_python_version()}")
