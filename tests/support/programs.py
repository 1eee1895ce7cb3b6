"""Images with a program on this machine's own Python and tools, made without a registry of images."""

import shutil
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support.engine import connect_to_engine
from workers.images.base_files import BaseImageLayer, build_host_tools_layer, list_shared_libraries

# Some programs have gigabytes.
PATIENCE_S = 900


def install(folder: Path, *command: str) -> None:
    """Run a package manager in a folder, or end the test with the reason."""
    folder.mkdir(parents=True, exist_ok=True)
    done = subprocess.run(command, cwd=folder, capture_output=True, text=True, timeout=PATIENCE_S)
    if done.returncode:
        pytest.skip(f"{' '.join(command[:3])} cannot get the program: {done.stderr[-600:]}")


def write_script(path: Path, text: str) -> None:
    """Write a program."""
    path.write_text(text)
    path.chmod(0o755)


def make_layer(folders: Sequence[Path], programs: Sequence[str]) -> BaseImageLayer:
    """Return the machine's shell, Python and these programs, with the libraries that they and the folders need."""
    layer = build_host_tools_layer()
    assert layer is not None
    paths = {name: Path(path).resolve() for name in programs if (path := shutil.which(name))}
    for name, program in paths.items():
        layer.copy(program, f"usr/bin/{name}")
    patterns = ("**/*.so*", "**/*.node", "bin/*")
    binaries = {path.resolve() for folder in folders for pattern in patterns for path in folder.glob(pattern)}
    for library in list_shared_libraries([*paths.values(), *binaries]):
        if not any(map(library.is_relative_to, folders)):
            layer.copy(library)
    layer.add_link("bin/python", "/bin/python3")
    return layer


@contextmanager
def build_image(tag: str, folder: Path, dockerfile: str, *programs: str) -> Iterator[str]:
    """Build an image from a folder, with these programs of the machine. At the end, nothing of it is left."""
    layer = make_layer([folder], programs)
    base = f"{tag}-base"  # other tests build on the same engine meanwhile
    (folder / "Dockerfile").write_text(f"FROM {base}\n{dockerfile}")
    engine = connect_to_engine()
    engine.api.timeout = PATIENCE_S
    try:
        engine.api.import_image_from_data(layer.build_tar(), repository=base)
        engine.images.build(path=str(folder), tag=tag, rm=True, pull=False)
        shutil.rmtree(folder)
        yield tag
    finally:
        for name in (tag, base):
            if engine.images.list(name):
                engine.images.remove(name, force=True)
        engine.close()
