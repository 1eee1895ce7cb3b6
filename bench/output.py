"""How fast a command's output comes through `./dms run`, against `docker run` with the same limits, in turn.

Bytes a second, from the start of the container until its last byte has been read from the command's stdout.
"""

import os
import shutil
import statistics
import subprocess
import tempfile
import time
from datetime import datetime
from pathlib import Path

from bench.deploy_one import IMAGE
from bench.result import Result
from bench.site import ROOT, BenchSite

ROUNDS = 3
LINES = 2_000_000
SIZE: int = sum(9 * 10**digits * (digits + 2) for digits in range(6)) + (LINES - 999_999) * 8
COMMAND = ("seq", "1", str(LINES))
BAR = 0.8
PIECE_BYTES = 1 << 16


def _read(command: list[str], environment: dict[str, str]) -> float:
    """Run it and return when its last byte came; RuntimeError when it was not all of them."""
    size, last = 0, 0.0
    with subprocess.Popen(command, stdout=subprocess.PIPE, env=environment, bufsize=0) as process:
        assert process.stdout is not None
        while piece := process.stdout.read(PIECE_BYTES):
            size, last = size + len(piece), time.time()
    if (process.returncode, size) != (0, SIZE):
        raise RuntimeError(f"{command[:2]}: exit code {process.returncode}, {size} of {SIZE} bytes")
    return last


def _ours(site: BenchSite, turn: int) -> float:
    name = f"output-{turn}"
    command = [str(ROOT / "dms"), "run", "--cpu", "1", "--name", name, IMAGE, "--", *COMMAND]
    last = _read(command, os.environ | {"DMS_HOME": str(site.home)})
    response = site.post("/dms/node/deployment/info", {"ID": name})
    return SIZE / (last - datetime.fromisoformat(response["Allocations"][0]["started_at"]).timestamp())


def _docker_run(turn: int) -> float:
    name = f"dms-bench-{os.getpid()}-{turn}"
    try:
        last = _read(["docker", "run", "--name", name, "--cpus", "1", IMAGE, *COMMAND], dict(os.environ))
        look = ["docker", "inspect", "--format", "{{.State.StartedAt}}", name]
        begun = subprocess.run(look, check=True, capture_output=True, text=True).stdout.strip()
    finally:
        subprocess.run(["docker", "rm", "-f", name], check=True, capture_output=True)
    return SIZE / (last - datetime.fromisoformat(begun[:26].rstrip("Z") + "+00:00").timestamp())


def run() -> list[Result]:
    """Measure both in turn and return medians."""
    home = Path(tempfile.mkdtemp(prefix="dms-bench-"))
    try:
        with BenchSite(home) as site:
            site.cli("onboard", "--cpu", "1", "--ram", "4GiB", "--disk", "4GiB", "--no-gpu")
            site.cli("run", IMAGE, "--", "true")  # builds the image
            pairs = [(_ours(site, turn), _docker_run(turn)) for turn in range(ROUNDS)]
    finally:
        shutil.rmtree(home, ignore_errors=True)
    ours, floor = (statistics.median(pair[number] for pair in pairs) / 1e6 for number in (0, 1))
    return [Result.at_least(BAR, "output", ours, floor, "MB/s")]
