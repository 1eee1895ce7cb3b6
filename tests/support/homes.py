"""A laptop and the PCs that lend to it, as a test-bed: the machines go on and off, and a job's starts can be watched.

A job is watched at the lenders' container engines, so that no check relies on what the sites report.
"""

import os
import re
import signal
import sqlite3
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path
from unittest.mock import patch

import docker
import psutil
from docker.errors import NotFound
from docker.models.containers import Container

from dmsweb.testbed.shell import build_netns_prefix
from tests.support.connections import pool_sites
from tests.support.services import wait_for
from tests.support.testbed import Bed, BedSite, HomeSite, create_testbed
from workers.executors.base import LABEL

TIMEOUT_S = 120


@dataclass(eq=False)
class Computer:
    """A machine of the test-bed. Its site gets `environment` at the next boot."""

    bed: Bed = field(repr=False)
    site: BedSite = field(repr=False)
    engine: docker.DockerClient = field(repr=False)
    environment: Mapping[str, str] = field(default_factory=dict, repr=False)
    is_on: bool = True

    @property
    def name(self) -> str:
        return self.site.name

    def shut_down(self) -> None:
        """Stop the site first, so that only the engine is left to signal the containers."""
        self.site.cli("site", "down")
        pid_file = Path(self.site.docker.removeprefix("unix://")).with_name("docker.pid")
        psutil.Process(int(pid_file.read_text())).terminate()
        wait_for(lambda: not pid_file.exists(), what=f"the end of {self.name}'s engine", timeout_s=TIMEOUT_S)
        self.cut_power()

    def cut_power(self) -> None:
        """Kill all processes. Unlike a real power cut, this loses no data that was not flushed to the disk."""
        self.is_on = False
        self.bed.cli("kill", self.name, "--machine")

    def boot(self) -> None:
        with patch.dict(os.environ, self.environment):
            self.bed.cli("start", self.name)
        self.is_on = True

    @contextmanager
    def fill_disk(self, pattern: str) -> Iterator[None]:
        """Cover these folders of the site's home with a file system that has no space."""
        pids = subprocess.check_output(["ip", "netns", "pids", self.site.netns]).split()
        supervisor = next(pid for pid in map(int, pids) if _is_supervisor(pid))
        enter = ["nsenter", "--mount", f"--target={supervisor}"]
        folders = list(Path(self.site.home).glob(pattern))
        assert folders, f"{self.name} has no folder {pattern}"
        with ExitStack() as stack:
            for folder in folders:
                options = "size=4k,nr_inodes=1,mode=700"
                subprocess.run([*enter, "mount", "-t", "tmpfs", "-o", options, "full", folder], check=True)
                stack.callback(subprocess.run, [*enter, "umount", "--lazy", folder], check=True)
            yield

    def list_jobs(self) -> list[Mapping[str, str]]:
        return self.site.read("/deployments/")["items"]

    def list_instances(self, job_id: str) -> list[Mapping[str, str]]:
        return self.site.read("/allocations/", deployment=job_id)["items"]

    def list_containers(self, job_id: str, status: str) -> list[Container]:
        filters = {"label": [f"{LABEL}.deployment={job_id}", f"{LABEL}.allocation"], "status": status}
        return self.engine.containers.list(all=True, filters=filters, ignore_removed=True)

    def count_network_bytes(self) -> int:
        """Return how much the machine has exchanged with the others."""
        # Behind a router, the machine's only link is `lan`.
        columns = re.split(r" (?:eth0|lan):", self.site.within("cat", "/proc/net/dev"))[1].split()
        return int(columns[0]) + int(columns[8])


def _is_supervisor(pid: int) -> bool:
    with suppress(psutil.NoSuchProcess):
        return "dmsweb.launch.supervisor" in psutil.Process(pid).cmdline()
    return False


@dataclass(frozen=True)
class Attempt:
    """One start of a job's container."""

    lender: Computer
    container: Container = field(repr=False)
    started_at: datetime

    def read_output(self) -> str:
        with suppress(NotFound):
            return self.container.logs(since=self.started_at.timestamp()).decode()
        return ""

    def follow_output(self) -> Iterator[bytes]:
        """Return the output as a stream, which can be read even after the container is gone."""
        return self.container.logs(since=self.started_at.timestamp(), stream=True, follow=True)

    def wait_for_output(self, text: str) -> str:
        """Return the output once it contains the text."""
        return wait_for(
            lambda: text in (output := self.read_output()) and output,
            what=f"{text!r} in the output on {self.lender.name}",
            timeout_s=TIMEOUT_S,
        )

    def wait_until_ended(self) -> None:
        with suppress(NotFound):
            self.container.wait(timeout=TIMEOUT_S)

    def let_finish(self) -> None:
        """Create the file that the jobs of the tests wait for."""
        self.container.exec_run(["sh", "-c", ": > /tmp/finish"], detach=True)

    def let_crash(self) -> None:
        self.container.exec_run(["sh", "-c", ": > /tmp/crash"], detach=True)


@dataclass(frozen=True)
class Terminal:
    """A command that runs in the foreground."""

    process: subprocess.Popen[bytes]
    screen: Path

    def wait_for_output(self, text: str, timeout_s: float = TIMEOUT_S) -> None:
        def has_text() -> bool:
            has_ended, output = self.process.poll() is not None, self.screen.read_text()
            assert text in output or not has_ended, f"the command has ended without {text!r}:\n{output}"
            return text in output

        wait_for(has_text, what=f"{text!r} in the terminal", timeout_s=timeout_s)

    def close(self) -> None:
        self.process.send_signal(signal.SIGHUP)
        self.process.wait(TIMEOUT_S)


@dataclass(frozen=True)
class Homes:
    """The laptop offers nothing, so its jobs run on the lenders."""

    laptop: Computer
    lenders: tuple[Computer, ...]

    def list_attempts(self, job_id: str) -> list[Attempt]:
        """Return the attempts that run now."""
        return [
            Attempt(lender, container, datetime.fromisoformat(container.attrs["State"]["StartedAt"]))
            for lender in self.lenders
            if lender.is_on
            for container in lender.list_containers(job_id, "running")
        ]

    def wait_for_job(self) -> str:
        """Return the id of the only job, which a terminal has submitted."""
        (job,) = wait_for(self.laptop.list_jobs, what="the job")
        return job["id"]

    def delete_jobs(self) -> None:
        for job in self.laptop.list_jobs():
            self.laptop.site.cli("delete", job["id"], "--stop")

    def wait_for_attempt(self, job_id: str, after: Attempt | None = None) -> Attempt:
        """Return the next attempt. Fail if the job finishes or fails instead, or if it runs twice."""

        def find_attempt() -> Attempt | None:
            attempts = self.list_attempts(job_id)
            if len(attempts) > 1:
                # The engines are asked one after the other, so the first may have stopped its container since.
                attempts = self.list_attempts(job_id)
            assert len(attempts) <= 1, f"the job runs twice: {attempts}"
            if attempts and (after is None or attempts[0].started_at > after.started_at):
                return attempts[0]
            if self.laptop.is_on:
                self._read_unfinished_job(job_id)
            return None

        with self._explain_failure(job_id):
            return wait_for(find_attempt, what="the next attempt", timeout_s=TIMEOUT_S)

    def wait_until_running(self, job_id: str) -> None:
        """Wait until the laptop shows the job as Running, as a person would before the next command."""

        def is_running() -> bool:
            job = self._read_unfinished_job(job_id)
            return (job["status"], job["reason"]) == ("Running", "")

        with self._explain_failure(job_id):
            wait_for(is_running, what="the status Running", timeout_s=TIMEOUT_S)

    def wait_for_copy(self) -> None:
        """Wait until the laptop has a complete copy of the results that was taken after this call."""
        called_at = datetime.now(UTC).replace(tzinfo=None).isoformat(" ")
        # The API describes a copy only while the job's machine is off.
        query = "SELECT 1 FROM deployments_resultsversion WHERE NOT is_final AND taken_at > ?"
        address = f"file:{self.laptop.site.home}/db/dms.sqlite3?mode=ro"
        with closing(sqlite3.connect(address, uri=True, timeout=TIMEOUT_S)) as database:
            wait_for(
                lambda: database.execute(query, [called_at]).fetchall(), what="a copy", timeout_s=TIMEOUT_S
            )

    def move_from_copy(self, job_id: str) -> None:
        """Give up waiting for the job's machine, as soon as the laptop shows it as offline."""
        wait_for(
            lambda: self._read_unfinished_job(job_id)["waits_for_machine"],
            what="the machine to count as offline",
            timeout_s=TIMEOUT_S,
        )
        self.laptop.site.cli("deployments", "move", job_id, "--from-copy")

    def read_job(self, job_id: str) -> Mapping[str, str]:
        return next(job for job in self.laptop.list_jobs() if job["id"] == job_id)

    def wait_for_failure(self, job_id: str) -> None:
        with self._explain_failure(job_id):
            wait_for(
                lambda: self.read_job(job_id)["outcome"] == "failed", what="the failure", timeout_s=TIMEOUT_S
            )

    def wait_until_shown(self, job_id: str, pattern: str) -> None:
        """Wait until `show` on the laptop matches a regular expression, however its lines are broken."""
        with self._explain_failure(job_id):
            wait_for(
                lambda: re.search(pattern, " ".join(self.laptop.site.cli("show", job_id).stdout.split())),
                what=f"{pattern!r} in the job's description",
                timeout_s=TIMEOUT_S,
            )

    def _read_unfinished_job(self, job_id: str) -> Mapping[str, str]:
        job = self.read_job(job_id)
        assert job["outcome"] not in ("completed", "failed"), f"the unfinished job has {job['outcome']}"
        return job

    @contextmanager
    def _explain_failure(self, job_id: str) -> Iterator[None]:
        try:
            yield
        except AssertionError as error:
            error.add_note(self.laptop.site.cli("show", job_id, check=False).stdout)
            raise


@contextmanager
def open_terminal(computer: Computer, folder: Path, *arguments: str) -> Iterator[Terminal]:
    """Type `./dms ARGUMENTS` in a folder, and leave the command running during the block."""
    site = computer.site
    command = [
        *build_netns_prefix(site.netns),
        "env",
        f"DMS_HOME={site.home}",
        sys.executable,
        "-P",
        "-m",
        "dmsweb.cli",
    ]
    command = (
        site.build_command_line(*arguments)
        if isinstance(site, HomeSite) and site.is_bare
        else [*command, *arguments]
    )
    with tempfile.NamedTemporaryFile() as screen:
        process = subprocess.Popen(
            ["env", "--default-signal=HUP", *command],  # the tests themselves may run under nohup
            cwd=folder,
            stdin=subprocess.DEVNULL,
            stdout=screen,
            stderr=screen,
        )
        try:
            yield Terminal(process, Path(screen.name))
        finally:
            process.kill()
            process.wait()


@contextmanager
def pool_homes(lender_count: int, settings: Mapping[str, str]) -> Iterator[Homes]:
    """Yield a laptop and its lenders. All their sites get the `settings`."""
    with start_computers(settings, "--nodes", str(lender_count + 1)) as homes:
        homes.laptop.site.cli("machines", "offboard", "--yes")
        yield homes


@contextmanager
def pool_homes_behind_routers(kinds: str, settings: Mapping[str, str], *options: str) -> Iterator[Homes]:
    """Yield a laptop and its lenders in these kinds of homes, pooled with the README's commands."""
    with start_computers(settings, "--homes", kinds, *options) as homes:
        for lender in homes.lenders:
            lender.site.cli("machines", "onboard")
            pool_sites(lender.site, homes.laptop.site)
        yield homes


@contextmanager
def start_computers(settings: Mapping[str, str], *options: str) -> Iterator[Homes]:
    """Yield the machines of a test-bed with these options, as `testbed up` leaves them."""
    with patch.dict(os.environ, settings), create_testbed(*options) as bed, ExitStack() as stack:
        laptop, *lenders = (
            Computer(bed, site, stack.enter_context(closing(docker.DockerClient(site.docker))))
            for site in bed.sites
        )
        yield Homes(laptop, tuple(lenders))
