"""The ways to interrupt the job in `job.sh`, the moments for that, and what its next start must find.

A power cut is simulated by killing processes, so it loses no unflushed writes. A full disk covers only the folders of
logs or results.
"""

import hashlib
import re
import shutil
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from random import Random

from tests.support.connections import pool_sites
from tests.support.homes import TIMEOUT_S, Attempt, Computer, Homes, open_terminal
from tests.support.services import wait_for

CHECKPOINT_BYTES = 4 << 20
START_LINE = re.compile(
    r"(?P<name>\S+) found (?P<step>\d+) (?P<writer>\S+) (?P<occasion>\w+) (?P<state>\w+) (?P<revision>\d+)"
)
LOGS, RESULTS = "work/deployments", "work/volumes/*/.files"


def run_revision(homes: Homes, folder: Path, revision: int) -> str:
    """Write the job's code into a folder, and run it with the same command as always. Return the job's id."""
    code = folder / "code"
    code.mkdir(parents=True, exist_ok=True)
    shutil.copy(Path(__file__).with_name("job.sh"), code)
    (code / "revision").write_text(f"{revision}\n")
    options = ("--upload", str(code), "--results", "out", "--env", f"CHECKPOINT_BYTES={CHECKPOINT_BYTES}")
    command = ("run", "-d", "--name", folder.name, *options, "dms.local/base:1", "sh", "job.sh")
    return homes.laptop.site.cli(*command).stdout.strip()


@dataclass
class Job:
    """The job and its current attempt."""

    homes: Homes
    id: str
    attempt: Attempt
    chance: Random
    folder: Path
    revision: int = 1
    is_lost: bool = False  # after a failed interruption, each further one would wait for its timeout
    earlier_writers: set[str] = field(default_factory=set)

    @property
    def lender(self) -> Computer:
        return self.attempt.lender

    def run_command(self, *words: str) -> str:
        return self.homes.laptop.site.cli(*words).stdout

    def read_start_line(self) -> re.Match[str]:
        """Return what the attempt has found, once it has saved a checkpoint of its own."""
        return START_LINE.match(self.attempt.wait_for_output("saved"))

    def read_saved_step(self) -> int:
        return find_last_saved_step(self.attempt.read_output())

    def wait_for_next_save(self) -> None:
        self.attempt.wait_for_output(f"saved {self.read_saved_step() + 1}\n")


def download_checkpoint(job: Job) -> int:
    """Copy the checkpoint to the same place as before. Check that it is whole, and return its step."""
    target = job.folder / "checkpoint"
    job.run_command("deployments", "cp", f"{job.id}:/work/out/checkpoint", str(target))
    header, _, weights = target.read_bytes().partition(b"\n")
    step, _, _, checksum, *_ = header.decode().split()
    assert hashlib.md5(weights, usedforsecurity=False).hexdigest() == checksum, "the download is damaged"
    return int(step)


def find_last_saved_step(output: str) -> int:
    return int(re.findall(r"^saved (\d+)$", output, re.MULTILINE)[-1])


@contextmanager
def expect_resume(job: Job, *, saves_first: bool = True, copied_step: int | None = None) -> Iterator[None]:
    """Check the start that follows the block. It must find the last checkpoint, or at least `copied_step`.

    With `saves_first`, the job must have had the time to save after SIGTERM.
    """
    writer, stream = job.read_start_line()["name"], job.attempt.follow_output()
    yield
    job.attempt = job.homes.wait_for_attempt(job.id, after=job.attempt)
    minimum_step = copied_step or find_last_saved_step(b"".join(stream).decode())
    start = job.read_start_line()
    print(f"    needs step {minimum_step}; on {job.lender.name}, {start[0]}")
    assert int(start["step"]) >= minimum_step, "the job has lost work"
    assert start["state"] == "intact"
    assert int(start["revision"]) == job.revision, "the job runs old code"
    # An attempt that was given up may have counted further than the one that replaced it.
    assert start["writer"] not in job.earlier_writers, "the checkpoint is that of an earlier attempt"
    if saves_first and start["writer"] == writer:
        assert start["occasion"] == "sigterm", "the checkpoint that was saved on SIGTERM is lost"
    job.earlier_writers.add(writer)


def wait_for_traffic(job: Job) -> None:
    """Return when a part of a checkpoint has left the lender, or when the job already runs again."""
    threshold = job.lender.count_network_bytes() + CHECKPOINT_BYTES // 16
    wait_for(
        lambda: job.lender.count_network_bytes() > threshold or has_started_again(job),
        what="a transfer of the results",
        timeout_s=TIMEOUT_S,
        every_s=0.01,
    )


def has_started_again(job: Job) -> bool:
    return any(attempt.started_at > job.attempt.started_at for attempt in job.homes.list_attempts(job.id))


# The moments.


def at_any_time(job: Job) -> None:
    time.sleep(job.chance.uniform(0, 1.5))


def while_it_saves(job: Job) -> None:
    job.attempt.wait_for_output(f"saving {job.read_saved_step() + 1}\n")


def while_results_are_copied(job: Job) -> None:
    wait_for_traffic(job)


Moment = Callable[[Job], None]
MOMENTS: tuple[Moment, ...] = (at_any_time, while_it_saves, while_results_are_copied)


# The interruptions.


def shut_down_lender(job: Job, wait_for_moment: Moment) -> None:
    with expect_resume(job):
        wait_for_moment(job)
        job.lender.shut_down()
        job.lender.boot()


def cut_lenders_power(job: Job, wait_for_moment: Moment) -> None:
    with expect_resume(job, saves_first=False):
        wait_for_moment(job)
        job.lender.cut_power()
        job.lender.boot()


def cut_laptops_power(job: Job, wait_for_moment: Moment) -> None:
    wait_for_moment(job)
    job.homes.laptop.cut_power()
    job.homes.laptop.boot()
    job.wait_for_next_save()


def evict(job: Job, wait_for_moment: Moment) -> None:
    lender = job.lender
    with expect_resume(job):
        wait_for_moment(job)
        lender.site.cli("lending", "pause", "--now")
    assert job.lender is not lender
    lender.site.cli("lending", "resume")


def evict_briefly(job: Job, wait_for_moment: Moment) -> None:
    """The lender wants to resume the job while the laptop wants to place it elsewhere."""
    with expect_resume(job):
        wait_for_moment(job)
        job.lender.site.cli("lending", "pause", "--now")
        job.attempt.wait_until_ended()
        at_any_time(job)
        job.lender.site.cli("lending", "resume")


def evict_while_laptop_is_off(job: Job, wait_for_moment: Moment) -> None:
    with expect_resume(job):
        wait_for_moment(job)
        job.run_command("site", "down")
        job.homes.laptop.cut_power()
        job.lender.site.cli("lending", "pause", "--now")
        job.attempt.wait_until_ended()
        job.lender.site.cli("lending", "resume")
    job.homes.laptop.boot()


def stop_and_start(job: Job, wait_for_moment: Moment) -> None:
    with expect_resume(job):
        wait_for_moment(job)
        job.run_command("stop", job.id, "--wait")
        job.run_command("start", job.id)


def restart(job: Job, wait_for_moment: Moment) -> None:
    with expect_resume(job):
        wait_for_moment(job)
        job.run_command("deployments", "restart", job.id)


def move(job: Job, wait_for_moment: Moment) -> None:
    lender = job.lender
    with expect_resume(job):
        wait_for_moment(job)
        job.run_command("deployments", "move", job.id)
    assert job.lender is not lender


def cut_power_during_move(job: Job, wait_for_moment: Moment) -> None:
    """Either end of the transfer of the last results fails."""
    with expect_resume(job):
        wait_for_moment(job)
        job.run_command("deployments", "move", job.id)
        job.attempt.wait_until_ended()
        wait_for_traffic(job)
        computer = job.chance.choice((job.lender, job.homes.laptop))
        computer.cut_power()
        computer.boot()


def cut_power_during_restore(job: Job, wait_for_moment: Moment) -> None:
    """The results are copied into the new container between its creation and its start."""
    with expect_resume(job):
        wait_for_moment(job)
        job.run_command("deployments", "restart", job.id)
        wait_for(
            lambda: job.lender.list_containers(job.id, "created") or has_started_again(job),
            what="the next container",
            timeout_s=TIMEOUT_S,
            every_s=0.01,
        )
        job.lender.cut_power()
        job.lender.boot()


def leave_lender_off(job: Job, wait_for_moment: Moment) -> None:
    lender, saved_step = job.lender, job.read_saved_step()
    job.homes.wait_for_copy()
    with expect_resume(job, saves_first=False, copied_step=saved_step):
        wait_for_moment(job)
        lender.cut_power()
        job.homes.move_from_copy(job.id)
    lender.boot()
    wait_for(
        lambda: all(guest["outcome"] for guest in lender.list_jobs()),
        what="the end of the attempt that was given up",
        timeout_s=TIMEOUT_S,
    )
    job.wait_for_next_save()


def close_terminal(job: Job, wait_for_moment: Moment) -> None:
    with open_terminal(job.homes.laptop, Path(), "logs", "-f", job.id) as terminal:
        terminal.wait_for_output(f"saved {job.read_saved_step() + 1}\n")
        wait_for_moment(job)
        terminal.close()
    job.wait_for_next_save()


def crash(job: Job, wait_for_moment: Moment) -> None:
    with expect_resume(job, saves_first=False):
        wait_for_moment(job)
        job.attempt.let_crash()
        job.homes.wait_for_failure(job.id)
        job.run_command("start", job.id)


def crash_and_run_new_code(job: Job, wait_for_moment: Moment) -> None:
    with expect_resume(job, saves_first=False):
        wait_for_moment(job)
        job.attempt.let_crash()
        job.homes.wait_for_failure(job.id)
        job.revision += 1
        assert run_revision(job.homes, job.folder, job.revision) == job.id


def stop_and_run_new_code(job: Job, wait_for_moment: Moment) -> None:
    with expect_resume(job):
        wait_for_moment(job)
        job.run_command("stop", job.id, "--wait")
        job.revision += 1
        assert run_revision(job.homes, job.folder, job.revision) == job.id


def crash_on_full_disk(job: Job, wait_for_moment: Moment) -> None:
    with expect_resume(job, saves_first=False):
        wait_for_moment(job)
        step = job.read_saved_step()
        with job.lender.fill_disk(job.chance.choice((LOGS, RESULTS))):
            job.attempt.let_crash()
            with open_terminal(job.homes.laptop, Path(), "deployments", "wait", job.id) as terminal:
                terminal.wait_for_output("waits: the disk of")
        job.homes.wait_for_failure(job.id)
        assert f"saved {step}\n" in job.run_command("logs", job.id), "the log is lost"
        job.run_command("start", job.id)


def move_from_full_disk(job: Job, wait_for_moment: Moment) -> None:
    with expect_resume(job):
        wait_for_moment(job)
        with job.lender.fill_disk(RESULTS):
            job.run_command("deployments", "move", job.id)
            job.attempt.wait_until_ended()
            wait_for(
                lambda: any(row["progress_kind"] == "blocked" for row in job.lender.list_instances(job.id)),
                what="the wait for the disk",
                timeout_s=TIMEOUT_S,
            )


def stop_while_laptops_disk_is_full(job: Job, wait_for_moment: Moment) -> None:
    with expect_resume(job):
        wait_for_moment(job)
        with job.homes.laptop.fill_disk(RESULTS):
            job.run_command("stop", job.id, "--wait")
            job.homes.wait_until_shown(job.id, r"because the disk of \S+ is full")
        job.run_command("start", job.id)


def download(job: Job, wait_for_moment: Moment) -> None:
    step = job.read_saved_step()
    wait_for_moment(job)
    assert download_checkpoint(job) >= step
    job.wait_for_next_save()


def end_agreement(job: Job, wait_for_moment: Moment) -> None:
    """The job's last results still arrive. Afterwards the two sites make a new agreement."""
    lender, laptop = job.lender, job.homes.laptop
    with expect_resume(job):
        wait_for_moment(job)
        lender.site.cli("machines", "peers", "end", "--yes", laptop.site.did)
        job.attempt.wait_until_ended()
        wait_for(
            lambda: job.homes.read_job(job.id)["outcome"] or has_started_again(job),
            what="the end of the job, or its start on the other lender",
            timeout_s=TIMEOUT_S,
        )
        pool_sites(lender.site, laptop.site)
        if job.homes.read_job(job.id)["outcome"]:
            job.run_command("start", job.id)


Interruption = Callable[[Job, Moment], None]
INTERRUPTIONS: tuple[Interruption, ...] = (
    shut_down_lender,
    cut_lenders_power,
    cut_laptops_power,
    evict,
    evict_briefly,
    evict_while_laptop_is_off,
    stop_and_start,
    restart,
    move,
    cut_power_during_move,
    cut_power_during_restore,
    leave_lender_off,
    close_terminal,
    crash,
    crash_and_run_new_code,
    stop_and_run_new_code,
    crash_on_full_disk,
    move_from_full_disk,
    stop_while_laptops_disk_is_full,
    download,
    end_agreement,
)
