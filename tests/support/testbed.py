"""A test-bed of real sites in namespaces, made by `./dms testbed up`; see docs/development/testbed.md.

    def test_something(testbed: Bed):
        one, two, three = testbed.sites
        testbed.cli("partition", "site1|site2,site3")

The fixture `testbed` has three sites with an engine each and serves a whole session, in one xdist worker (group
`testbed`); every test finds all links whole and quick, and all sites up. `create_testbed` gives one of a test's own.

`create_testbed("--homes", "nat,symmetric")` gives sites with default settings that are not pooled, and have no way out.
"""

import json
import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from dmsweb.testbed.bed import get_machine
from dmsweb.testbed.rules import IROH_RELAY_URL, BedLayout
from dmsweb.testbed.site import build_home_command
from dmsweb.testbed.state import load, require_running_testbed
from tests.support import forked
from tests.support.endpoint_guard import GUARD
from tests.support.namespaces import Namespace
from tests.support.require import require
from tests.support.services import wait_for
from tests.support.site import Site

UP_TIMEOUT_S = 300.0
# All sites share this machine: who is late with a bid, or with measuring a link, is waited for. A window still closes
# as soon as everybody has answered.
PATIENT = {
    "DMS_BID_WINDOW_S": "15",
    "DMS_BID_QUIET_S": "10",
    "DMS_EDGE_WINDOW_S": "15",
    "DMS_EDGE_TIMEOUT_S": "15",
}
# Tests start a registry on the loopback of a site, and other sites name it.
OWN_REGISTRY = {"DMS_GUEST_REGISTRIES": "127.0.0.1:5000"}


@dataclass
class BedSite(Site):
    """A site of a test-bed: everything a site is, and where it stands."""

    name: str = ""
    did: str = ""
    netns: str = ""
    address: str = ""
    docker: str = ""

    @property
    def inside(self) -> Namespace:
        """The namespace of its machine."""
        return Namespace(self.netns)

    def within(self, *command: str, timeout_s: float = 60) -> str:
        """Run a command in the site's network namespace and return what it prints."""
        through = ["nsenter", f"--net=/run/netns/{self.netns}", "--"]
        done = subprocess.run([*through, *command], capture_output=True, text=True, timeout=timeout_s)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def greet(self, other: BedSite) -> None:
        """Say hello until the other site answers: a hello is given up after 3 s, which a busy machine may take."""
        wait_for(
            lambda: not self.ask("/dms/node/peers/ping", Host=other.did).get("Error"),
            what=f"{other.name}'s answer to {self.name}",
        )


@dataclass
class HomeSite(BedSite):
    """A site in a home. It listens on the loopback of its machine, so its commands and requests run there."""

    is_bare: bool = False

    def build_command_line(self, *args: str) -> list[str]:
        """Return the words that run `./dms ARGS` on its machine, where a bare one hides programs."""
        machine = get_machine(require_running_testbed(self.home.parents[1]), self.name)
        variables = {**self.environment, "DMS_HOME": str(self.home)}
        return ["env", *map("=".join, variables.items()), *build_home_command(machine, args)]

    def cli(
        self, *args: str, check: bool = True, timeout_s: float = 120, stdin: str | None = None
    ) -> subprocess.CompletedProcess[str]:
        if self.is_bare:
            done = subprocess.run(
                self.build_command_line(*args),
                input=stdin or "",
                capture_output=True,
                text=True,
                timeout=timeout_s,
            )
            assert done.returncode == 0 or not check, f"dms {' '.join(args)}:\n{done.stdout}\n{done.stderr}"
            return done
        with self.inside.entered():
            return super().cli(*args, check=check, timeout_s=timeout_s, stdin=stdin)

    def ask(self, behavior: str, **payload: Any) -> Any:
        with self.inside.entered():
            return super().ask(behavior, **payload)

    def read(self, path: str, **params: Any) -> Any:
        with self.inside.entered():
            return super().read(path, **params)

    def up(self, *args: str, check: bool = True) -> subprocess.CompletedProcess[str]:
        """Start the site with its machine's host name, name server and release, and with `environment`."""
        testbed_folder = self.home.parents[1]
        done = forked.run(
            ("testbed", "run", self.name, "--", "up", "--detach", *args),
            {**PATIENT, **os.environ, **self.environment, "DMS_TESTBED": str(testbed_folder)},
            timeout_s=UP_TIMEOUT_S,
        )
        assert done.returncode == 0 or not check, f"{done.stdout}\n{done.stderr}"
        return done


@dataclass
class Bed:
    """A test-bed in a folder of its own (DMS_TESTBED)."""

    folder: Path
    sites: tuple[BedSite, ...] = ()
    workers: tuple[BedSite, ...] = ()

    @property
    def plan(self) -> BedLayout:
        """What everything of it is called; without addresses unless it has been started."""
        state = load(self.folder)
        return state.plan if state else BedLayout(self.folder, 0)

    def run(self, *args: str, timeout_s: float = UP_TIMEOUT_S) -> subprocess.CompletedProcess[str]:
        """Run `./dms testbed ARGS --json`, whatever comes of it."""
        environment = {**PATIENT, **OWN_REGISTRY, **os.environ, "DMS_TESTBED": str(self.folder)}
        return forked.run(("testbed", *args, "--json"), environment, timeout_s=timeout_s)

    def cli(self, *args: str) -> Any:
        """Run it and return the document it printed; AssertionError with its output when it fails."""
        done = self.run(*args)
        assert done.returncode == 0, (
            f"testbed {' '.join(args)}: {done.returncode}\n{done.stdout}\n{done.stderr}"
        )
        return json.loads(done.stdout)

    def up(self, *args: str) -> None:
        """Bring it up and take over its sites, and the further machines of the first."""
        document = self.cli("up", *args)
        self.sites = tuple(map(_build_site, document["sites"]))
        self.workers = tuple(map(_build_site, document["workers"]))

    def mend(self) -> None:
        """Make every link whole and quick, and start what does not run."""
        status = self.cli("status")
        if status["cuts"]:
            self.cli("heal")
        for one in status["slow"]:
            self.cli("slow", "-".join(one["link"]), "0")
        for site in (*status["sites"], *status["workers"]):
            if site["state"] != "ready" or bool(site["docker"]) != site["engine"]:
                self.cli("start", site["name"])


def _build_site(document: dict[str, Any]) -> BedSite:
    fields = {name: document[name] for name in ("name", "did", "netns", "address", "docker")}
    if not document["home_kind"]:
        return BedSite(Path(document["home"]), document["environment"], **fields)
    environment = {
        "DMS_RELAY_URLS": IROH_RELAY_URL,
        "DOCKER_HOST": document["docker"] or "unix:///nonexistent",
    }
    return HomeSite(Path(document["home"]), environment, is_bare=document["bare"], **fields)


@contextmanager
def create_testbed(*args: str) -> Iterator[Bed]:
    """Give a test-bed that is gone afterwards; without arguments it is not brought up yet."""
    require("testbed")
    folder = Path(tempfile.mkdtemp(prefix="dms-bed-"))
    bed = Bed(folder / "bed")
    try:
        if args:
            bed.up(*args)
        yield bed
        GUARD.check()
    finally:
        done = bed.run("down")
        shutil.rmtree(folder, ignore_errors=True)
        assert done.returncode == 0, done.stderr


class SharedTestbed:
    """Three sites that know each other, each with an engine, for all tests of a process that want them.

    They end with the last such test (`tests.conftest`): what runs in them takes processor time from all others.
    """

    def __init__(self) -> None:
        self._bed: Bed | None = None
        self._stack = ExitStack()

    def get(self) -> Bed:
        """Return the test-bed, brought up when there is none."""
        if self._bed is None:
            self._bed = self._stack.enter_context(create_testbed("--nodes", "3"))
        return self._bed

    def end(self) -> None:
        """Take it down."""
        self._bed = None
        self._stack.close()


SHARED = SharedTestbed()


@pytest.fixture
def shared_testbed() -> Bed:
    """The test-bed that tests share."""
    return SHARED.get()


@pytest.fixture
def testbed(shared_testbed: Bed) -> Iterator[Bed]:
    """The shared test-bed; what a test cuts, slows or kills is mended after it."""
    yield shared_testbed
    shared_testbed.mend()
