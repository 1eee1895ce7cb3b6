"""Installs executors as pip would: a module beside the metadata of its distribution."""

from __future__ import annotations

from pathlib import Path


def install_executor_package(folder: Path, source: str, classes_by_name: dict[str, str]) -> None:
    """Write a package with these executors into `folder`, which the caller puts on the import path."""
    (folder / "other_executors.py").write_text(source)
    metadata = folder / "other_executors-1.0.dist-info"
    metadata.mkdir()
    (metadata / "METADATA").write_text("Metadata-Version: 2.1\nName: other-executors\nVersion: 1.0\n")
    entries = "".join(f"{name} = other_executors:{target}\n" for name, target in classes_by_name.items())
    (metadata / "entry_points.txt").write_text(f"[dmsweb.executors]\n{entries}")
