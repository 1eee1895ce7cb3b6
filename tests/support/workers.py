"""A site of several machines on this one: a host, and further nodes in homes of their own, over TCP with passwords."""

import shlex
import shutil
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from tests.support.services import find_free_port, run_postgres, wait_for
from tests.support.site import Site


@dataclass
class Machines:
    """The host, which shares its rows and messages, and what has joined it."""

    host: Site
    database_url: str
    folder: Path
    workers: dict[str, Site] = field(default_factory=dict)
    settings: Mapping[str, str] = field(default_factory=dict)

    def join(self, name: str) -> Site:
        """Make a further node with the command that the host prints for it."""
        command = self.host.json("invite", "--worker", "--node", name)["Command"]
        worker = Site(self.folder / name, self.settings)
        self.workers[name] = worker
        words = shlex.split(command)
        assert words[:3] == ["./dms", "machines", "worker"]
        worker.cli(*words[1:], "--detach")
        return worker

    def node(self, name: str) -> dict[str, Any]:
        """Return a node as the API shows it."""
        (found,) = [item for item in self.host.json("get", "nodes")["items"] if item["name"] == name]
        return dict(found)

    def reached(self, name: str, state: str, *, timeout_s: float = 30.0) -> None:
        """Wait until a node is in a state."""
        wait_for(
            lambda: self.node(name)["state"] == state,
            timeout_s=timeout_s,
            every_s=0.3,
            what=f"{name}: {state}",
        )


@contextmanager
def run_machines(settings: Mapping[str, str] | None = None) -> Iterator[Machines]:
    """Run the host; everything is stopped and removed at the end. `settings` apply to all machines."""
    folder = Path(tempfile.mkdtemp(prefix="dms-machines-"))
    with run_postgres(port=find_free_port(), tls=True) as url:
        broker = f"127.0.0.1:{find_free_port()}"
        shared = dict(settings or {})
        host = Site(folder / "host", shared | {"DATABASE_URL": url, "DMS_BROKER_LISTEN": broker})
        found = Machines(host, url, folder, settings=shared)
        try:
            host.up()
            yield found
        finally:
            for site in (*found.workers.values(), host):
                site.cli("down", check=False)
            shutil.rmtree(folder, ignore_errors=True)
