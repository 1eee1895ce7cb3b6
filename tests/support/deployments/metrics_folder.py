"""A folder that stands for a job's results. Tests write metrics files into it, and load their curves."""

from __future__ import annotations

import os
from pathlib import Path

from capabilities.rules.refusal import Refusal
from deployments.models import Allocation
from deployments.monitoring.curves.rules.facts import JobMetrics
from deployments.monitoring.curves.services import load_job_metrics
from deployments.monitoring.results.listing import PathInfo, ResultsListing, list_result_files


class MetricsFolder:
    """Takes the place of `JobResults` and its browser, and records where each read began."""

    saved = None

    def __init__(self, root: Path) -> None:
        self.root, self.browser = root, self
        self.allocation = Allocation(deployment_id=str(root), status=Allocation.Status.RUNNING)
        self.read_offsets: list[int] = []
        self._clock_s = 1_700_000_000

    def write(self, content: str | bytes, name: str = "metrics.csv") -> None:
        """Replace a file. It and its folder become the newest."""
        path = self.root / "out" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(content.encode() if isinstance(content, str) else content)
        self._clock_s += 1
        for changed in (path, path.parent):
            os.utime(changed, (self._clock_s, self._clock_s))

    def finish(self) -> None:
        self.allocation.status = Allocation.Status.COMPLETED

    def load_metrics(self) -> JobMetrics:
        while (metrics := load_job_metrics(self)).is_reading:
            continue
        return metrics

    def load_points(self) -> dict[str, list[tuple[float, float]]]:
        curves = self.load_metrics().curves
        return {curve.name: list(zip(curve.positions, curve.values, strict=True)) for curve in curves}

    def list_files(self) -> ResultsListing:
        return list_result_files({"out": "/out"}, self._inspect_path)

    def start_operation(self, operation: str, path: str, first: int, limit: int):
        assert operation == "read"
        self.read_offsets.append(first)
        file = self.root / path.lstrip("/")
        if not file.exists():
            raise Refusal("not_found", f"{path} does not exist", status=404)
        content = file.read_bytes()
        return {"type": "file", "size": len(content)}, (chunk for chunk in [content[first : first + limit]])

    def _inspect_path(self, path: str) -> PathInfo:
        entries = [_describe_entry(entry) for entry in (self.root / path.lstrip("/")).iterdir()]
        return PathInfo(type="folder", total=len(entries), entries=entries)


def _describe_entry(path: Path) -> PathInfo:
    status, kind = path.stat(), "folder" if path.is_dir() else "file"
    return PathInfo(name=path.name, type=kind, size=status.st_size, changed=int(status.st_mtime))
