"""The time from the end of an interruption to the next start of a job, on the same lender and with 1 GiB of results.

The floor is two copies of the checkpoint with `cp`, plus an ordinary start, and the goal is twice that. Every attempt
writes a new checkpoint, so nothing that an earlier one has stored helps. `DMS_BENCH_RESUME_MIB` sets the size, and
`DMS_BENCH_FIGURES=resume-stop` measures only that interruption.

It needs root, and prints the events of the lender's engine on the way to each start. After a boot, the time begins when
the lender's site is ready. The lender's traffic stays below 0.2 MiB, and the peak memory of its site (503 to 549 MiB)
near that after ordinary starts (524 MiB).
"""

import os
import re
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

from bench.idle import list_processes, processor_s
from bench.nomad import chosen
from bench.result import Result
from bench.site import BenchSite
from bench.travel import warm_page_cache
from tests.support.homes import Attempt, Computer, Homes, pool_homes
from workers.executors.base import EXECUTOR

MIB = 1 << 20
SIZE_BYTES = int(os.environ.get("DMS_BENCH_RESUME_MIB", "1024")) * MIB
GOAL = 2
GROWTH_MAX_MIB, NETWORK_MAX_MIB = 64, 1
ROUNDS = 3
IDLE_S, IDLE_CORES = 3, 0.3
SCRIPT = f"""
echo "found $(stat -c %s out/checkpoint) bytes"
mkdir -p out && head -c {SIZE_BYTES} /dev/urandom >out/checkpoint && sync && echo saved
exec sleep 3600
"""

# An interruption begins when it is called, and returns the function that ends it.
Interruption = Callable[[Homes, str, Attempt], Callable[[], object]]


def _shut_down(homes: Homes, job_id: str, attempt: Attempt) -> Callable[[], object]:
    attempt.lender.shut_down()
    return attempt.lender.boot


def _cut_power(homes: Homes, job_id: str, attempt: Attempt) -> Callable[[], object]:
    attempt.lender.cut_power()
    return attempt.lender.boot


def _evict(homes: Homes, job_id: str, attempt: Attempt) -> Callable[[], object]:
    attempt.lender.site.cli("lending", "pause", "--now")
    attempt.wait_until_ended()
    return lambda: attempt.lender.site.cli("lending", "resume")


def _stop(homes: Homes, job_id: str, attempt: Attempt) -> Callable[[], object]:
    homes.laptop.site.cli("stop", job_id, "--wait")
    return lambda: homes.laptop.site.cli("start", job_id)


INTERRUPTIONS: dict[str, Interruption] = {
    "resume-shutdown": _shut_down,
    "resume-power-cut": _cut_power,
    "resume-eviction": _evict,
    "resume-stop": _stop,
}


def _prepare_disk() -> None:
    os.sync()
    warm_page_cache(2 * SIZE_BYTES)


def _time_cp(folder: Path) -> float:
    original, copy = folder / "original", folder / "copy"
    with original.open("wb") as file:
        file.writelines(os.urandom(MIB) for _ in range(SIZE_BYTES // MIB))
    times = []
    for _ in range(ROUNDS):
        _prepare_disk()
        started_at = time.monotonic()
        subprocess.run(["cp", "--reflink=never", original, copy], check=True)
        times.append(time.monotonic() - started_at)
        copy.unlink()
    original.unlink()
    return statistics.median(times)


def _submit(homes: Homes, folder: Path, script: str) -> str:
    options = ("--detach", "--cpu", "1", "--upload", str(folder), "--results", "out")
    return homes.laptop.site.cli("run", *options, "dms.local/base:1", "sh", "-c", script).stdout.strip()


def _time_ordinary_start(homes: Homes, folder: Path) -> float:
    times = []
    for _ in range(ROUNDS):
        job_id = _submit(homes, folder, "exec sleep 3600")
        submitted_at = time.time()
        times.append(homes.wait_for_attempt(job_id).started_at.timestamp() - submitted_at)
        homes.laptop.site.cli("delete", job_id, "--stop")
    return statistics.median(times)


def _wait_until_idle(homes: Homes) -> None:
    """Let the sites finish storing and sending the results, because a real interruption lasts for hours."""
    sites = [BenchSite(computer.site.home) for computer in (homes.laptop, *homes.lenders) if computer.is_on]
    while True:
        used_s = sum(map(processor_s, sites))
        time.sleep(IDLE_S)
        if sum(map(processor_s, sites)) - used_s < IDLE_CORES * IDLE_S:
            return


def _read_peak_mib(lender: Computer) -> float:
    """Return the sum of the largest resident sizes that the site's processes have had."""
    statuses = (
        Path(f"/proc/{process.pid}/status").read_text()
        for process in list_processes(BenchSite(lender.site.home))
    )
    return sum(map(int, re.findall(r"VmHWM:\s+(\d+) kB", "".join(statuses)))) / 1024


def _print_engine_events(lender: Computer, since: float, until: float) -> None:
    """Show where the time has gone. The job's results are stored before its old container is destroyed."""
    for event in lender.engine.events(since=int(since), until=int(until) + 1, decode=True):
        attributes = event["Actor"]["Attributes"]
        subject = f"{attributes.get(EXECUTOR, event['Type'])} {attributes.get('name', '')}"
        action = event["Action"].partition(":")[0]
        print(f"{event['timeNano'] / 1e9 - since:6.2f} s  {action:16}{subject}", file=sys.stderr)


def run() -> list[Result]:
    """Interrupt one job in each way once."""
    results = []
    with tempfile.TemporaryDirectory(prefix="dms-bench-resume-") as name, pool_homes(1, {}) as homes:
        folder, (lender,) = Path(name), homes.lenders
        lender.site.cli("machines", "onboard", "--disk", f"{4096 + 16 * SIZE_BYTES // MIB}MiB")
        cp_s, start_s = _time_cp(folder), _time_ordinary_start(homes, folder)
        print(f"cp takes {cp_s:.2f} s, and an ordinary start {start_s:.2f} s", file=sys.stderr)
        ordinary_mib = _read_peak_mib(lender)

        job_id = _submit(homes, folder, SCRIPT)
        attempt = homes.wait_for_attempt(job_id)
        for figure in chosen(os.environ.get("DMS_BENCH_FIGURES", ""), tuple(INTERRUPTIONS)):
            attempt.wait_for_output("saved")
            homes.wait_until_running(job_id)
            end_interruption = INTERRUPTIONS[figure](homes, job_id, attempt)
            _wait_until_idle(homes)
            _prepare_disk()

            bytes_before = lender.count_network_bytes()
            end_interruption()
            ended_at = time.time()
            attempt = homes.wait_for_attempt(job_id, after=attempt)
            network_mib = (lender.count_network_bytes() - bytes_before) / MIB
            if f"found {SIZE_BYTES} bytes" not in attempt.wait_for_output("found"):
                raise RuntimeError(f"{figure}: the job has started without its checkpoint")
            seconds = attempt.started_at.timestamp() - ended_at
            print(figure, file=sys.stderr)
            _print_engine_events(lender, ended_at, ended_at + seconds)
            results += [
                Result.at_most(GOAL, figure, seconds, 2 * cp_s + start_s, "s"),
                Result.within(
                    GROWTH_MAX_MIB, f"{figure}-memory", _read_peak_mib(lender), ordinary_mib, "MiB"
                ),
                Result.within(NETWORK_MAX_MIB, f"{figure}-network", network_mib, 0, "MiB"),
            ]
    return results
