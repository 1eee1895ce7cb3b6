"""The processes of a site that no supervisor has started: `runserver`, uvicorn, Celery's workers and beat.

Each holds a lock on a file of its own in run/members/, which describes it. The kernel releases the lock however the
process ends, also in another container with the same home. Standard library only.
"""

import json
import os
import secrets
from contextlib import suppress
from dataclasses import asdict, dataclass, fields
from pathlib import Path
lazy import multiprocessing

from capabilities.rules.file_locks import acquire_lock
from capabilities.rules.version import get_release_version
from dmsweb.home import Home
from dmsweb.launch.processes import table

SUPERVISED = "DMS_SUPERVISED"


@dataclass(frozen=True, slots=True)
class UnsupervisedProcess:
    """One process. `migrations` is the hash of those that its code has, and `url` the address of a web process.

    `name` is web, worker, beat or worker+beat. `master` is the pid of a process that would replace this one when it
    ends, as uvicorn's first does with --workers.
    """

    name: str
    pid: int
    start_ticks: int | None
    version: str
    migrations: str
    master: int | None
    url: str = ""

    @property
    def visible(self) -> bool:
        """Whether the pid means this process here. In another container it means another one, or none."""
        return table.read_start_ticks(self.pid) == self.start_ticks

    @property
    def controlling_pid(self) -> int:
        """The pid that stops this process for good. That of a master which was killed may be another's by now."""
        with suppress(OSError):
            if f"\nPPid:\t{self.master}\n" in Path(f"/proc/{self.pid}/status").read_text():
                return self.master or self.pid
        return self.pid


def is_supervised() -> bool:
    """Say whether a supervisor has started this process."""
    return SUPERVISED in os.environ


def register_process(home: Home, name: str, migrations: str) -> Path:
    """Record this process until it ends, or until its file is deleted; return that file."""
    master = multiprocessing.parent_process()
    pid = os.getpid()
    member = UnsupervisedProcess(
        name,
        pid,
        table.read_start_ticks(pid),
        get_release_version(),
        migrations,
        master.pid if master else None,
    )
    folder = home.path("run", "members")
    folder.mkdir(mode=0o700, exist_ok=True)
    # The file gets its name when it is locked and complete, so that nobody takes it for that of an ended process.
    draft = folder / secrets.token_hex(8)
    handle = os.open(draft, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    acquire_lock(handle)
    os.write(handle, json.dumps(asdict(member)).encode())
    return draft.rename(draft.with_suffix(".json"))


def record_listen_url(file: Path, url: str) -> None:
    """Add the address to the record of a web process. The text grows in one write, and the lock stays with the file."""
    with file.open("r+") as opened:
        opened.write(json.dumps(table.read_json(file) | {"url": url}))


def is_process_alive(file: Path) -> bool:
    """Say whether the process of this file runs. Delete the file if it does not."""
    with suppress(FileNotFoundError), file.open() as opened:
        if not acquire_lock(opened, shared=True, wait=False):
            return True
        file.unlink()
    return False


def list_live_processes(home: Home) -> list[UnsupervisedProcess]:
    """Return the processes that run, the oldest first."""
    documents = [
        table.read_json(file) for file in home.path("run", "members").glob("*.json") if is_process_alive(file)
    ]
    # A later release may describe its processes with more.
    processes = [
        UnsupervisedProcess(*(document[field.name] for field in fields(UnsupervisedProcess)))
        for document in documents
        if document
    ]
    return sorted(processes, key=lambda member: member.start_ticks or 0)


def list_site_urls(home: Home) -> list[str]:
    """Return the addresses at which web processes of the site listen now, the supervisor's first.

    A killed process leaves its files. Another program may have the port by now, and must not be taken for the site.
    """
    site = (
        table.read_json(home.path("run", "site.json")) if table.find_supervisor_pid(home) is not None else {}
    )
    urls = [site.get("url"), *(member.url for member in list_live_processes(home))]
    return list(dict.fromkeys(str(url).rstrip("/") for url in urls if url))


def is_site_running(home: Home) -> bool:
    """Say whether any process of the site runs."""
    return table.find_supervisor_pid(home) is not None or bool(list_live_processes(home))
