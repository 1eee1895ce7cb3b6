"""A dataset and an upload on their way to another site, beside rsync over ssh. All is encrypted, on the loopback.

Half of the bytes are one file, and the others are files of 64 KiB. The files are at the first site already. Our time is
what the first start of a service that mounts them takes longer than the second one.
`DMS_BENCH_TRANSFER_MIB` sets the size, and `DMS_BENCH_TRANSPORT=libp2p` sends signed messages instead of a stream.
`DMS_BENCH_FIGURES=transfer-dataset` measures only that kind.

With `DMS_BENCH_TRANSPORT=iroh`, the sites are in two homes with a slow line between them, which rsync also uses.
That needs root, and HTTPS is unreachable there. A dataset is then as fast as an upload.

The receiver stores verified chunks first, and then writes the files from them. That second step takes about 40 % of its
processor time. No process grows by more than 20 MiB on the loopback, or 8 MiB between homes.
"""

import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from datetime import datetime
from pathlib import Path

import psutil

from bench.homes import start_homes
from bench.idle import list_processes
from bench.nomad import chosen
from bench.result import Result
from bench.site import BenchSite
from bench.travel import warm_page_cache
from bench.work import FLOOR, _sshd
from dmsweb.cli.common.session import Session
from dmsweb.client.uploads.upload import upload_path
from dmsweb.home import Home

TRANSPORT = os.environ.get("DMS_BENCH_TRANSPORT", "https")
BAR, DEFAULT_SIZE_MIB = (0.9, 256) if TRANSPORT == "iroh" else (0.5, 1024)
GROWTH_MAX_MIB = 64
HOME_RATE_MBIT, HOME_ROUND_TRIP_MS = 50, 40
MIB, SMALL_BYTES = 1 << 20, 1 << 16
SIZE_MIB = int(os.environ.get("DMS_BENCH_TRANSFER_MIB", DEFAULT_SIZE_MIB))
TRANSPORTS = {
    "https": {"DMS_TLS": "self", "DMS_P2P": "off"},
    "libp2p": {"DMS_P2P": "on", "DMS_P2P_MDNS": "off", "DMS_ADVERTISE": "none"},
}


def _write_files(folder: Path, size_mib: int) -> None:
    """Fill a folder with new bytes under new names, so that the other site has nothing like them."""
    (top := folder / folder.name).mkdir(parents=True)
    with (top / "large").open("wb") as file:
        file.writelines(os.urandom(MIB) for _ in range(size_mib // 2))
    for number in range(size_mib // 2 * MIB // SMALL_BYTES):
        (subfolder := top / str(number // 100)).mkdir(exist_ok=True)
        (subfolder / str(number)).write_bytes(os.urandom(SMALL_BYTES))


def _store_upload(site: BenchSite, folder: Path) -> dict[str, str]:
    return {"bundle": upload_path(Session(home=Home(site.home)), folder, folder.name).digest}


def _store_dataset(site: BenchSite, folder: Path) -> dict[str, str]:
    site.cli("volumes", "sync", str(folder), folder.name)
    site.cli("volumes", "publish", folder.name, "--lent-machines", "--wait")
    site.cli("volumes", "delete", folder.name)
    return {"dataset": folder.name}


def _prepare_disk() -> None:
    os.sync()
    warm_page_cache(2 * SIZE_MIB * MIB)


def _time_rsync(folder: Path) -> float:
    config, copy = folder.with_name("config"), folder.with_name("copy")
    command = ["rsync", "-a", "-e", f"ssh -F {config}", str(folder), f"{FLOOR}:{copy}"]
    _prepare_disk()
    started_at = time.monotonic()
    subprocess.run(command, check=True, capture_output=True)
    seconds = time.monotonic() - started_at
    shutil.rmtree(copy)
    return seconds


def _read_memory(*sites: BenchSite) -> dict[int, int]:
    """Return the resident bytes of each process of the sites."""
    resident = {}
    for process in (process for site in sites for process in list_processes(site)):
        with suppress(psutil.NoSuchProcess):
            resident[process.pid] = process.memory_info().rss
    return resident


def _time_start(site: BenchSite, lender: BenchSite, mount: dict[str, str]) -> tuple[float, float]:
    """Return the seconds until a service with the mount runs, and the most MiB by which a process grew meanwhile."""
    execution = {"type": "docker", "image": "dms.local/base:1", "cmd": ["sleep", "600"]}
    reader = {
        "type": "service",
        "executor": "docker",
        "resources": {"cpu": {"cores": 0.5}, "ram": {"size": "64MiB"}, "disk": {"size": "64MiB"}},
        "execution": {**execution, "files": [{"path": "/data", **mount}]},
    }
    node = {"allocations": ["reader"], "peer": json.loads(lender.cli("status", "--json"))["peer_id"]}
    ensemble = {"version": "V1", "allocations": {"reader": reader}, "nodes": {"there": node}}
    memory_before = _read_memory(site, lender)
    session, growth = Session(home=Home(site.home)), 0
    key = session.call("/dms/node/deployment/new", {"Ensemble": json.dumps(ensemble)})["EnsembleID"]
    try:
        while (status := session.call("/dms/node/deployment/status", {"ID": key}))["Status"] != "Running":
            if status["Status"] == "Failed":
                raise RuntimeError(f"the reader has failed: {status}")
            memory = _read_memory(site, lender)
            growth = max(growth, *(memory.get(pid, 0) - rss for pid, rss in memory_before.items()))
            time.sleep(1)  # asking slows the sender, and the timeline has the moments
        events = session.call("/dms/node/deployment/info", {"ID": key})["Events"]
        moments = {
            event["data"].get("to"): datetime.fromisoformat(event["at"])
            for event in events
            if event["kind"] == "status"
        }
        return (moments["Running"] - moments["Provisioning"]).total_seconds(), growth / MIB
    finally:
        site.cli("delete", key, "--stop")


@contextmanager
def _pool_on_loopback(folder: Path) -> Iterator[tuple[BenchSite, BenchSite]]:
    """Give a site and its lender, and write the configuration with which ssh reaches the lender's machine."""
    os.environ.update(TRANSPORTS[TRANSPORT])
    with (
        BenchSite(folder / "home") as site,
        BenchSite(folder / "lender") as lender,
        _sshd(folder) as ssh_config,
    ):
        (folder / "config").write_text(ssh_config)
        site.cli("join", json.loads(lender.cli("invite", "--pool", "--json"))["Link"], "--yes")
        yield site, lender


@contextmanager
def _pool_in_homes(folder: Path) -> Iterator[tuple[BenchSite, BenchSite]]:
    """Do the same in two homes. The block runs on the first site's machine."""
    with ExitStack() as stack:
        # The lender has a public address for the sake of sshd. Its site listens on 127.0.0.1.
        site, lender = stack.enter_context(
            start_homes("nat,public", delay_ms=HOME_ROUND_TRIP_MS / 2, rate_mbit=HOME_RATE_MBIT)
        )
        with lender.namespace.entered():
            (folder / "config").write_text(stack.enter_context(_sshd(folder, lender.machine.address)))
        # Without a relay, no byte can avoid the delay.
        lender.pool_with(site, "--connect", "direct")
        with site.namespace.entered():
            yield site, lender


def run() -> list[Result]:
    """Measure each kind once, after a small upload that loads the code of both sites."""
    pool_sites = _pool_in_homes if TRANSPORT == "iroh" else _pool_on_loopback
    figures = chosen(os.environ.get("DMS_BENCH_FIGURES", ""), ("transfer-upload", "transfer-dataset"))
    results = []
    with (
        tempfile.TemporaryDirectory(prefix="dms-bench-transfer-") as name,
        pool_sites(Path(name)) as (site, lender),
    ):
        for member in (site, lender):
            member.cli(
                "onboard", "--cpu", "1", "--ram", "4GiB", "--disk", f"{4096 + 5 * SIZE_MIB}MiB", "--no-gpu"
            )
        _write_files(Path(name, "first"), 2)
        _time_start(site, lender, _store_upload(site, Path(name, "first")))
        for kind, store_files in (("upload", _store_upload), ("dataset", _store_dataset)):
            if f"transfer-{kind}" not in figures:
                continue
            _write_files(folder := Path(name, kind), SIZE_MIB)
            mount = store_files(site, folder)
            floor_s = _time_rsync(folder)
            shutil.rmtree(folder)
            _prepare_disk()
            first_s, growth = _time_start(site, lender, mount)
            second_s, _ = _time_start(site, lender, mount)
            print(
                f"{kind}: starts of {first_s:.1f} s and {second_s:.1f} s; rsync {floor_s:.1f} s",
                file=sys.stderr,
            )
            ours_s = first_s - second_s
            results += [
                Result.at_least(BAR, f"transfer-{kind}", SIZE_MIB / ours_s, SIZE_MIB / floor_s, "MiB/s"),
                Result.within(GROWTH_MAX_MIB, f"transfer-{kind}-memory-growth", growth, 0, "MiB"),
            ]
    return results
