"""A site as a person starts it: `./dms up --detach --port 0` in a home of its own."""

import json
import os
import shutil
import subprocess
import tempfile
import threading
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import docker
from docker.errors import DockerException

from dmsweb.client.transport import Transport
from dmsweb.home import Home
from tests.support import forked
from tests.support.endpoint_guard import GUARD
from tests.support.migrated_databases import copy_into_home

ROOT = Path(__file__).resolve().parents[2]
UP_TIMEOUT_S = 300
# Set after Ctrl-C, before pytest tears its fixtures down.
INTERRUPTED = threading.Event()


@dataclass
class Site:
    """One site: where it lives and how to talk to it."""

    home: Path
    environment: Mapping[str, str] = field(default_factory=dict)
    first_output: str = ""

    def __post_init__(self) -> None:
        GUARD.watch(self.home)

    @property
    def document(self) -> dict[str, Any]:
        """What the supervisor says about itself: url, port, bind, pid."""
        answer: dict[str, Any] = json.loads((self.home / "run" / "site.json").read_text())
        return answer

    @property
    def url(self) -> str:
        """The address of the site, without a slash at the end."""
        return str(self.document["url"]).rstrip("/")

    @property
    def processes(self) -> list[dict[str, Any]]:
        """What the supervisor says about its processes: name, pid, state, restarts."""
        answer: dict[str, Any] = json.loads((self.home / "run" / "processes.json").read_text())
        return list(answer["processes"])

    @property
    def token(self) -> str:
        """The local command line's token (the admin's)."""
        return (self.home / "secrets" / "cli-token").read_text().strip()

    def cli(
        self,
        *args: str,
        check: bool = True,
        timeout_s: float = 120,
        stdin: str | None = None,
        folder: Path | None = None,
    ) -> subprocess.CompletedProcess[str]:
        """Run `./dms ARGS` against this site; AssertionError with its output when it fails."""
        environment = {**os.environ, **self.environment, "DMS_HOME": str(self.home)}
        done = forked.run(args, environment, timeout_s=timeout_s, stdin=stdin, folder=folder)
        if check:
            assert done.returncode == 0, (
                f"dms {' '.join(args)}: {done.returncode}\n{done.stdout}\n{done.stderr}"
            )
        return done

    def json(self, *args: str, check: bool = True, timeout_s: float = 120, stdin: str | None = None) -> Any:
        """Run `./dms ARGS --json` and return the document it printed."""
        return json.loads(self.cli(*args, "--json", check=check, timeout_s=timeout_s, stdin=stdin).stdout)

    def ask(self, behavior: str, **payload: Any) -> Any:
        """Invoke a behavior. What waits should use this or `read`: a command costs ten times as much."""
        client = Transport.connect(Home(self.home))
        with client.http:
            return client.call(behavior, payload)

    def read(self, path: str, **params: Any) -> Any:
        """Read a resource below /api/v1."""
        client = Transport.connect(Home(self.home))
        with client.http:
            return client.get(path, **params)

    def up(self, *args: str, check: bool = True) -> subprocess.CompletedProcess[str]:
        """Start the site and wait until it is ready."""
        return self.cli("up", "--detach", *(args or ("--port", "0")), check=check, timeout_s=UP_TIMEOUT_S)

    def holder(self, lock: str) -> int:
        """Return the pid of the worker that took the lock `node` or `libp2p` last."""
        return int((self.home / "run" / f"{lock}.lock").read_text())

    def log(self, name: str) -> str:
        """Return the log of one process, for the message of a failed test."""
        path = self.home / "log" / f"{name}.log"
        return path.read_text(errors="replace") if path.exists() else ""


@contextmanager
def running_site(
    environment: Mapping[str, str] | None = None, *, start: bool = True, migrated: bool | None = None
) -> Iterator[Site]:
    """Give a running site in a fresh home; stopped and removed at the end.

    `migrated`: whether its tables are a copy of the session's, which they are by default when it is started here
    and its database is its own SQLite. Where the first start or the migrating is what a test is about, they are not.
    """
    folder = Path(tempfile.mkdtemp(prefix="dms-site-"))
    site = Site(folder / "home", dict(environment or {}))
    wanted = start if migrated is None else migrated
    try:
        if wanted and "DATABASE_URL" not in site.environment:
            copy_into_home(site.home)
        if start:
            site.first_output = site.up().stdout
        yield site
    except KeyboardInterrupt:
        INTERRUPTED.set()
        raise
    finally:
        site.cli("down", check=False)
        _remove_containers(site)
        try:
            GUARD.check()
        finally:
            shutil.rmtree(folder, ignore_errors=True)


def _remove_containers(site: Site) -> None:
    """Remove the ended containers that a site leaves on the machine's engine.

    A restored copy of the site may use the running ones, so those go only when the run was interrupted.
    """
    with suppress(DockerException, OSError), closing(docker.from_env()) as client:
        did = json.loads((site.home / "run" / "last.json").read_text())["did"]
        filters = {"label": f"dms.node={did}"}
        for container in client.api.containers(filters=filters, all=True):
            if container["State"] == "exited" or INTERRUPTED.is_set():
                client.api.remove_container(container["Id"], v=True, force=True)
        if INTERRUPTED.is_set():
            client.api.prune_networks(filters=filters)
