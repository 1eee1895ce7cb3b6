"""The backup of a volume of the host node, from the request to its end, beside bare restic on the same folder.

Each round gives the volume new content, which both then store in a repository of their own.

The node runs as root, and the repository is a folder. The figure is the median of three rounds, beside restic 0.14.
`DMS_BENCH_BACKUP_MIB` sets the size.
"""

import os
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

import httpx

from bench.result import Result
from bench.site import BenchSite

BAR = 0.8
MIB = 1 << 20
# Half of the volume is in files of 64 KiB, and half in files of 16 MiB.
VOLUME_MIB = int(os.environ.get("DMS_BENCH_BACKUP_MIB", "1024"))
SIZES = (64 << 10, 16 * MIB)
ROUNDS = 3
# Each look takes processor time from restic.
LOOK_S = 0.3


def _fill(volume: Path) -> None:
    for size in SIZES:
        for number in range(VOLUME_MIB * MIB // len(SIZES) // size):
            (folder := volume / str(number % 100)).mkdir(exist_ok=True)
            (folder / f"{size}-{number}").write_bytes(os.urandom(size))


def _rate(work: Callable[[], object]) -> float:
    os.sync()
    began = time.monotonic()
    work()
    return VOLUME_MIB / (time.monotonic() - began)


def _backup(client: httpx.Client) -> None:
    state = client.post("/dms/node/volume/backup", json={"Name": "data"}).raise_for_status().json()
    while state["Saving"]:
        time.sleep(LOOK_S)
        state = client.post("/dms/node/volume/info/backup", json={"Name": "data"}).raise_for_status().json()
    if state["Fault"]:
        raise RuntimeError(f"the backup has failed: {state['Fault']}")


def run() -> list[Result]:
    """Compare the medians of the rounds, in which the two take turns to begin."""
    with (
        tempfile.TemporaryDirectory(prefix="dms-bench-backup-") as name,
        BenchSite(Path(name, "home")) as site,
    ):
        site.onboard()
        site.cli("run", "--rm", "-v", "data:/data", "dms.local/base:1", "true")
        (volume,) = site.home.glob("work/volumes/*/data")
        variables = {
            "RESTIC_REPOSITORY": f"{name}/bare",
            "RESTIC_PASSWORD": "bench",
            "RESTIC_CACHE_DIR": f"{name}/cache",
        }

        def restic(*words: str) -> None:
            subprocess.run(
                ["restic", "--quiet", *words], env=os.environ | variables, check=True, capture_output=True
            )

        restic("init")
        headers = {"Authorization": f"Bearer {site.token}"}
        with httpx.Client(
            base_url=f"{site.url}/api/v1", headers=headers, trust_env=False, timeout=120
        ) as client:
            client.post(
                "/dms/backup/set", json={"Address": f"{name}/ours", "Schedule": ""}
            ).raise_for_status()
            works = {"ours": lambda: _backup(client), "bare": lambda: restic("backup", str(volume))}
            rates: dict[str, list[float]] = {key: [] for key in works}
            for turn in range(ROUNDS):
                _fill(volume)
                for key in sorted(works, reverse=turn % 2 == 0):
                    rates[key].append(_rate(works[key]))
    ours, floor = (statistics.median(rates[key]) for key in ("ours", "bare"))
    return [Result.at_least(BAR, "backup", ours, floor, "MiB/s")]
