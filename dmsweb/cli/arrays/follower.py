"""Submits an array, follows it to its end, and says how it went."""

import shlex
import sys
import time
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from dmsweb.cli.arrays.options import ArrayOptions
from dmsweb.cli.arrays.queries import build_tasks_table
from dmsweb.cli.common.output import (
    ERASE,
    EXIT_DONE,
    EXIT_FAILED,
    EXIT_TIMED_OUT,
    LOG_EVERY_S,
    Output,
    replace_control_characters,
)
from dmsweb.cli.common.session import Session
from dmsweb.cli.costs.price import create_submitter
from dmsweb.cli.run.watch import EXIT_INTERRUPTED
from dmsweb.client import answers
from dmsweb.client.arrays import (
    ENDED,
    cancel_array,
    fetch_array_info,
    fetch_array_tasks,
    format_array_progress,
)
from dmsweb.client.uploads.task_folders import TaskFolders
from dmsweb.client.waiting import watch_site
from workers.browse.flush import flush_folder

UNENDED: Final = ("waiting", "queued", "running")
FAILED_SHOWN: Final = 5


def submit_array_request(
    session: Session, payload: Mapping[str, object], options: ArrayOptions, *, yes: bool
) -> answers.ArrayView:
    """Submit the request for one deployment as an array, and return that."""
    return create_submitter(session, yes=yes).submit_array(payload, options.members)


def print_submitted_array(session: Session, array: answers.ArrayView) -> None:
    """Print the id of an array for which nobody waits."""
    session.show(array, array["ID"])
    if not session.json:
        session.output.log(
            f"{array['Name']} has {array['Total']:,} tasks; "
            f"{DMS} deployments array wait {array['ID'][:8]} --into FOLDER follows it"
        )


def get_default_array_folder(array: answers.ArrayView) -> Path:
    """Return the folder for the logs and results of an array if nobody names one."""
    return Path(f"array-{Path(array['ID'][:8]).name}")


def follow_new_array(
    session: Session,
    array: answers.ArrayView,
    options: ArrayOptions,
    *,
    timeout_s: float | None,
    remove: bool,
    is_script: bool,
) -> int:
    """Follow a new array as `run` follows a command: Ctrl-C and the timeout cancel it. Return the exit code."""
    folder = options.into or get_default_array_folder(array)
    follower = ArrayFollower(session, array["ID"], folder, is_script)
    try:
        code = _follow_or_cancel(follower, timeout_s)
    except KeyboardInterrupt, Refusal:
        session.output.log(
            "the array may not have ended; to attach and download the results: "
            f"{DMS} deployments array wait {array['ID'][:8]} --into {shlex.quote(str(folder.absolute()))}"
        )
        raise
    if remove and follower.has_stray_results:
        command = f"{DMS} deployments array delete {follower.key[:8]}"
        session.output.log(f"the array stays, because not all has come back; once you have that: {command}")
    elif remove and code == EXIT_DONE:
        if follower.into and follower.into.is_dir():
            flush_folder(follower.into.resolve())  # the site's copy is deleted next
        session.call("/dms/node/deployment/array/delete", {"ID": array["ID"]})
    return code


def _follow_or_cancel(follower: ArrayFollower, timeout_s: float | None) -> int:
    session = follower.session
    try:
        code = follower.wait_until_finished(timeout_s, report_on_timeout=False)
    except KeyboardInterrupt:
        session.interrupted, code = False, EXIT_INTERRUPTED
    if code in (EXIT_INTERRUPTED, EXIT_TIMED_OUT):
        session.output.log("cancelling the array; press Ctrl-C to return without waiting")
        cancel_array(session, follower.key)
        follower.wait_until_finished(None)
    return code


@dataclass(slots=True)
class ArrayFollower:
    """Follows the array with the id `key`. With a folder `into`, it brings each task there when that has ended."""

    session: Session
    key: str
    into: Path | None = None
    is_script: bool = False
    _folders: TaskFolders | None = None
    # All tasks below this index had ended at the last look.
    _first: int = 0
    _ended: int = 0
    _said: str = ""
    _reason: str = ""
    _said_at: float = 0.0

    @property
    def has_stray_results(self) -> bool:
        """Whether a task has written files outside its project, which only the site has."""
        return bool(self._folders and self._folders.has_stray_results)

    def wait_until_finished(self, timeout_s: float | None, *, report_on_timeout: bool = True) -> int:
        """Wait for the end or the timeout, print the outcome, and return the exit code."""
        try:
            for array in watch_site(
                self.session,
                f"array.{self.key}",
                lambda: self.poll(watching=True),
                timeout_s,
                wake_if=lambda: self.session.interrupted,
            ):
                if array["State"] != "running":
                    break
                if self.session.interrupted:
                    raise KeyboardInterrupt
                self._print_progress(array)
        finally:
            if sys.stderr.isatty():
                sys.stderr.write(ERASE)
        if array["State"] == "running":
            self.session.output.log(f"{array['Name']} has not ended after {timeout_s:g} s")
            if report_on_timeout:
                self.print_outcome(array)
            return EXIT_TIMED_OUT
        return EXIT_DONE if self.print_outcome(array) and array["State"] == "completed" else EXIT_FAILED

    def poll(self, *, watching: bool = False) -> answers.ArrayView:
        """Return the array as it is now, and bring the tasks that have ended since the last look."""
        response = fetch_array_info(self.session, self.key, States=UNENDED, Limit=1, Watching=watching)
        array = response["Array"]
        ended = array["Done"] + array["Failed"] + array["Cancelled"]
        if self.into is None or (ended == self._ended and array["State"] == "running"):
            return array
        self._folders = self._folders or TaskFolders(
            self.session, array["ID"], self.into, response["Results"]
        )
        # Somebody may have run earlier tasks again meanwhile, so the last look is at all of them.
        first = self._first if array["State"] == "running" else 0
        for task in fetch_array_tasks(self.session, self.key, ENDED, first):
            self._folders.download_task(task)
        self._ended = ended
        self._first = response["Tasks"][0]["Index"] if response["Tasks"] else 0
        return array

    def _print_progress(self, array: answers.ArrayView) -> None:
        text, live = format_array_progress(array), sys.stderr.isatty()
        if live:
            sys.stderr.write(ERASE)
        if array["Reason"] not in ("", self._reason):
            self._reason = array["Reason"]
            self.session.output.log(self._reason)
        if live:
            sys.stderr.write(replace_control_characters(text))
            sys.stderr.flush()
        elif text != self._said and (not self._said or time.monotonic() > self._said_at + LOG_EVERY_S):
            self._said, self._said_at = text, time.monotonic()
            self.session.output.log(f"array {self.key[:8]}: {text}")

    def print_outcome(self, array: answers.ArrayView) -> bool:
        """Print how the array stands; return whether everything that was to come into the folder has come."""
        failed = fetch_array_info(self.session, self.key, States=["failed"], Limit=FAILED_SHOWN)["Tasks"]
        incomplete = sorted(self._folders.lacking) if self._folders else []
        short = array["ID"][:8]

        def render(out: Output) -> None:
            out.print_line(
                "; ".join(
                    filter(
                        None,
                        (
                            f"{array['Name']} {array['State']}: {format_array_progress(array)}",
                            array["Reason"],
                        ),
                    )
                )
            )
            if failed:
                out.print_listing(build_tasks_table(failed))
            if self.into is not None and self.into.exists():
                out.print_line(f"logs and results: {self.into}/INDEX")
            into = f" --into {shlex.quote(str(self.into))}" if self.into else ""
            if incomplete:
                out.print_line(
                    f"{len(incomplete):,} folders are not whole; "
                    f"{DMS} deployments array fetch {short}{into} tries again"
                )
            if array["Failed"] or array["Cancelled"]:
                out.print_line(f"{DMS} deployments array retry {short}{into} runs the rest again")
                if self.is_script:
                    out.print_line("after you have corrected the code, the same run command continues them")

        more: dict[str, object] = {"FirstFailed": failed, "Folder": self.into, "Lacking": incomplete}
        self.session.show(array | more, render)
        return not incomplete
