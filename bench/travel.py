"""Files that travel, beside `tar` over the same link: a connection on loopback.

Both sides read and write real files: one of 1 GiB, and 100,000 small ones. Nothing is there before, because a second
upload of the same files would send nothing.

Each transfer begins with page cache that was just used. An upload is hashed, so it is slower on a processor without SHA
instructions. It sends 17,000 small files a second. Results are slower, because the command checks each entry, stages
the files, and flushes them to the disk before the site may delete its copy. So their `tar` flushes, too.
"""

import json
import os
import shutil
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

from bench.result import Result
from bench.site import BenchSite
from capabilities.rules.operating_system import sync_file_system
from dmsweb.cli.common.session import Session
from dmsweb.client.results.downloader import ResultsDownloader
from dmsweb.client.results.mapping import ResultMapping
from dmsweb.client.uploads.upload import upload_path
from dmsweb.home import Home

LARGE_BYTES, SMALL_FILES, SMALL_BYTES, FOLDERS = 1 << 30, 100_000, 1_000, 1_000
ROUNDS = 2
WARM_BYTES = 2 * LARGE_BYTES


def measured(site: BenchSite, folder: Path) -> list[Result]:
    """Measure uploads and results of both kinds."""
    session = Session(home=Home(site.home))
    results: list[Result] = []
    for name, make, amount, unit, goal in (
        ("large", _large, LARGE_BYTES / 1e6, "MB/s", 0.8),
        ("small", _small, SMALL_FILES, "files/s", 0.5),
    ):
        ups, floors, flushed_floors = list[float](), list[float](), list[float]()
        for number in range(ROUNDS):
            source = folder / f"{name}{number}"
            make(source)
            for seconds, flushes in ((floors, False), (flushed_floors, True)):
                seconds.append(_seconds(partial(_tar, source, folder / "copy", flushes=flushes)))
                shutil.rmtree(folder / "copy")
            ups.append(_seconds(partial(upload_path, session, source, source.name)))
            if number < ROUNDS - 1:
                shutil.rmtree(source)
        backs = _results(site, session, source, folder / "back")
        shutil.rmtree(source)
        results += (
            Result.at_least(0.5, f"upload-{name}", amount / min(ups), amount / min(floors), unit),
            Result.at_least(goal, f"results-{name}", amount / min(backs), amount / min(flushed_floors), unit),
        )
    return results


def _seconds(work: Callable[[], object]) -> float:
    os.sync()  # a flush must not pay for earlier writes
    warm_page_cache(WARM_BYTES)
    began = time.perf_counter()
    work()
    return time.perf_counter() - began


def warm_page_cache(size_bytes: int) -> None:
    """Use and free page cache, so that both sides of a comparison begin with memory that the machine really has.

    A virtual machine may return free memory to its host. The side that touches it next takes up to twice as long.
    """
    block = bytes(1 << 20)
    with tempfile.TemporaryFile() as file:
        for _ in range(size_bytes >> 20):
            file.write(block)


def _large(folder: Path) -> None:
    folder.mkdir()
    with (folder / "large").open("wb") as file:
        for _ in range(LARGE_BYTES >> 20):
            file.write(os.urandom(1 << 20))


def _small(folder: Path) -> None:
    for number in range(FOLDERS):
        (folder / f"{number:04}").mkdir(parents=True)
    data = os.urandom(SMALL_FILES + SMALL_BYTES)
    for number in range(SMALL_FILES):
        path = folder / f"{number % FOLDERS:04}" / f"{number:06}.txt"
        path.write_bytes(data[number : number + SMALL_BYTES])


def _tar(source: Path, target: Path, *, flushes: bool) -> None:
    """Copy a folder with `tar` on both ends of a connection."""
    target.mkdir()
    with (
        socket.create_server(("127.0.0.1", 0)) as server,
        socket.create_connection(server.getsockname()) as sending,
        server.accept()[0] as taking,
    ):
        reader = subprocess.Popen(["tar", "x", "-C", str(target)], stdin=taking.fileno())
        subprocess.run(["tar", "c", "-C", str(source), "."], stdout=sending.fileno(), check=True)
        sending.shutdown(socket.SHUT_WR)
        assert reader.wait() == 0
    if flushes:
        assert sync_file_system(target)


def _results(site: BenchSite, session: Session, source: Path, target: Path) -> list[float]:
    """Let a container leave a copy of the folder as its results, and return the seconds for which they travel."""
    command = ["run", "--upload", str(source), "--results", f".:{target}", "dms.local/base:1", "--", "true"]
    site.cli(*command, timeout_s=1_200)
    row = json.loads(site.cli("get", "allocations", "--json"))["items"][0]
    rows = []
    for _ in range(ROUNDS):
        shutil.rmtree(target)
        results = ResultsDownloader(session, [ResultMapping("/work", target)])
        rows.append(_seconds(partial(results.download, "bench", row["id"])))
    shutil.rmtree(target)
    return rows
