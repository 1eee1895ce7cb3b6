"""Installs executors as pip would: a module beside the metadata of its distribution."""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from node.machines.rules.executors import load_installed_executors


def install_executor_package(folder: Path, source: str, classes_by_name: dict[str, str]) -> None:
    """Write a package with these executors into `folder`, which the caller puts on the import path."""
    (folder / "other_executors.py").write_text(source)
    metadata = folder / "other_executors-1.0.dist-info"
    metadata.mkdir()
    (metadata / "METADATA").write_text("Metadata-Version: 2.1\nName: other-executors\nVersion: 1.0\n")
    entries = "".join(f"{name} = other_executors:{target}\n" for name, target in classes_by_name.items())
    (metadata / "entry_points.txt").write_text(f"[dmsweb.executors]\n{entries}")


@contextmanager
def use_executor_package(folder: Path, source: str, classes_by_name: dict[str, str]) -> Iterator[None]:
    """Install such a package for this process, until the block ends."""
    install_executor_package(folder, source, classes_by_name)
    with pytest.MonkeyPatch.context() as monkeypatch:
        monkeypatch.syspath_prepend(folder)
        load_installed_executors.cache_clear()
        try:
            yield
        finally:
            load_installed_executors.cache_clear()
            sys.modules.pop("other_executors", None)
