"""A laptop that has only the client: its size, its agent at rest, and its commands beside ssh on the same line."""

import json
import os
import shlex
import subprocess
import time
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path

from bench.homes import HomeSite
from bench.loop.project import Project, Timing
from bench.result import Result
from bench.turns import take_turns
from bench.work import FLOOR
from tests.support.laptop import Laptop, install_client

MB = 1_000_000
WATCH_S = 60


class JoinedLaptop:
    """The client, on the machine of `home`, with an account at `lender`."""

    def __init__(self, folder: Path, home: HomeSite, lender: HomeSite) -> None:
        folder.mkdir()
        install_client(folder)
        self._namespace, self._lender = home.namespace, lender
        self._laptop = Laptop(home.machine.netns, folder, folder)
        self._dms = str(folder / "bin" / "dms")
        self._laptop.join(json.loads(lender.cli("machines", "invite", "--pool", "--json"))["Link"])

    def time_run(self, project: Project) -> Timing:
        """Type `dms run train.py`."""
        with self._namespace.entered():
            command = (self._dms, "run", "train.py")
            return project.time_run(command, self._laptop.environment, project.folder / "out")

    def compare_listing(self, figure: str, rounds: int, ssh: str, shared_ssh: str) -> list[Result]:
        """Time `dms ps` beside `docker ps` over a new and over an open connection of ssh."""
        docker = (FLOOR, "docker", f"--host=unix://{self._lender.machine.socket}", "ps")
        ways: dict[str, Callable[[], float]] = {
            "dms": partial(self._time_command, (self._dms, "ps"), self._laptop.environment),
            "ssh": partial(self._time_command, (*shlex.split(ssh), *docker), os.environ),
            "shared ssh": partial(self._time_command, (*shlex.split(shared_ssh), *docker), os.environ),
        }
        ours, plain, shared = (sorted(times)[rounds // 2] for times in take_turns(rounds, ways))
        return [
            Result.at_most(1, f"{figure}-ps", ours, plain, "s"),
            Result(f"{figure}-ps-shared-ssh", ours, shared, "s"),
        ]

    def measure_footprint(self, figure: str) -> list[Result]:
        """Return the installed size, and the memory and processor time of the connected agent at rest."""
        agent = self._laptop.find_agent()
        assert agent is not None
        before_s = sum(agent.cpu_times()[:2])
        time.sleep(WATCH_S)
        percent = 100 * (sum(agent.cpu_times()[:2]) - before_s) / WATCH_S
        files = (self._laptop.installation / "tools").rglob("*")
        return [
            Result(f"{figure}-installed", sum(path.lstat().st_size for path in files) / MB, 0, "MB"),
            Result(f"{figure}-agent-memory", agent.memory_info().rss / MB, 0, "MB"),
            Result(f"{figure}-agent-processor", percent, 0, "% of a core"),
        ]

    def _time_command(self, command: Sequence[str], environment: Mapping[str, str]) -> float:
        with self._namespace.entered():
            started_at = time.monotonic()
            subprocess.run(
                command, env=environment, check=True, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL
            )
            return time.monotonic() - started_at
