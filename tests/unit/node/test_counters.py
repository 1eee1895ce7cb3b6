"""The processes of a home count in files, which survive a disk that has filled."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from prometheus_client import CollectorRegistry
from prometheus_client.multiprocess import MultiProcessCollector

pytestmark = pytest.mark.ci

COUNT = """
import os
from node.status.counters import INVOCATION_SECONDS, INVOCATIONS
for number in range(2000):
    INVOCATIONS.labels(f"/behavior/{number}", "allowed").inc()
INVOCATION_SECONDS.labels("/behavior").observe(1)
"""


def count(home: Path) -> Path:
    subprocess.run([sys.executable, "-c", COUNT], env={**os.environ, "DMS_HOME": str(home)}, check=True)
    return home / "run" / "metrics"


def test_new_process_reuses_the_counter_files_of_an_ended_one(tmp_path: Path) -> None:
    count(tmp_path)
    folder, sums = count(tmp_path), CollectorRegistry()
    MultiProcessCollector(sums, str(folder))
    assert sums.get_sample_value("dms_invocation_seconds_count", {"behavior": "/behavior"}) == 2
    assert len(list(folder.glob("*.db"))) == 2


def test_counter_files_are_preallocated_on_disk(tmp_path: Path) -> None:
    files = sorted(count(tmp_path).glob("*.db"))
    assert [path.name.partition("_")[0] for path in files] == ["counter", "histogram"]
    # A file with holes would need room when it is written, which is not there on a full disk.
    assert all(path.stat().st_blocks * 512 >= path.stat().st_size for path in files)
