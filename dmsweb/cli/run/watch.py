"""Follows the task of `run` to its end, with its input, output and results."""

from __future__ import annotations

import base64
import os
import signal
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any, TypedDict

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.rules.states import TERMINAL
from dmsweb.cli.common.output import EXIT_TIMED_OUT, format_reason_line
from dmsweb.cli.common.session import Session
from dmsweb.cli.deployment.execute import EXEC, build_terminal_fields
from dmsweb.cli.deployment.local_image import explain_local_image
from dmsweb.cli.deployment.show import print_placement_warnings
from dmsweb.cli.files.stdin import ENDED_CODES, NOT_YET, StdinFeeder
from dmsweb.cli.run.follower import LogStreamFollower
from dmsweb.cli.run.start_progress import StartProgress
from dmsweb.client import answers
from dmsweb.client.files.results import ResultsDownloader
from dmsweb.client.waiting import fetch_allocations, watch_site
from dmsweb.pages.wording.rules.inner_names import hide_inner_names

EXIT_DMS_ERROR = 125  # dms failed, not the command; `exec` uses the same code
EXIT_INTERRUPTED = 130
BY_SIGNAL = 128


class RunState(TypedDict):
    """The fields of a deployment that a run reads at each change. The whole of it costs the site many more queries."""

    status: str
    reason: str
    reasons: list[answers.Reason]
    awaits: bool | None


class RunWatcher:
    """Follows one run to its end. Ctrl-C shuts the run down; a second Ctrl-C stops following it.

    SIGTERM and SIGHUP shut it down, too. They often come twice, from `timeout` or a shell, so only the first counts.
    """

    def __init__(
        self,
        session: Session,
        key: str,
        timeout_s: float | None,
        feeder: StdinFeeder | None = None,
        results: ResultsDownloader | None = None,
        *,
        tty: bool = False,
    ) -> None:
        self.tty = tty
        self.attached = False
        self.results = results
        self.feeder = feeder
        self.session = session
        self.key = key
        self.limit = None if timeout_s is None else time.monotonic() + timeout_s
        self.timeout_s = timeout_s
        self.followers: list[LogStreamFollower] = []
        self.instance = ""  # whose log they follow
        self.status = ""
        self.interrupts = 0
        self.signal = 0
        self.timed_out = False
        self.said: set[str] = set()
        self.at_terminal = sys.stderr.isatty() and not session.json
        self.progress = StartProgress(session.output)
        self.is_starting = True
        self._allocations: list[answers.Allocation] | None = None

    def follow_until_exit(self, remove: bool) -> int:
        """Follow the deployment until it has ended, and return the exit code."""
        with self._catch_signals():
            try:
                document = self._wait_until_ended()
            finally:
                self.progress.clear()
        return EXIT_INTERRUPTED if document is None else self._report_outcome(document, remove)

    @contextmanager
    def _catch_signals(self) -> Iterator[None]:
        # `nohup` has set SIGHUP aside, and only the main thread may set a handler.
        numbers = [
            signum for signum in (signal.SIGTERM, signal.SIGHUP) if signal.getsignal(signum) is signal.SIG_DFL
        ]
        if threading.current_thread() is not threading.main_thread():
            numbers = []
        for number in numbers:
            signal.signal(number, self._handle_signal)
        try:
            yield
        finally:
            for number in numbers:
                signal.signal(number, signal.SIG_DFL)

    def _handle_signal(self, number: int, frame: object) -> None:
        self.signal = self.signal or number
        for stream in (1, 2):
            try:
                os.write(stream, b"")
            except OSError:  # its terminal has closed, and the run must be cleared away all the same
                os.dup2(os.open(os.devnull, os.O_WRONLY), stream)

    def _wait_until_ended(self) -> RunState | None:
        """Return the deployment when it has ended, or None after the second Ctrl-C."""
        while True:
            try:
                for document in watch_site(
                    self.session, f"deployment.{self.key}", self._poll, wake_if=self._has_work
                ):
                    if document["status"] in TERMINAL:
                        return document
                    self._shut_down_if_due()
                    if self.session.interrupted:
                        raise KeyboardInterrupt
            except KeyboardInterrupt:
                self.session.interrupted = False
                self.interrupts += 1
                if self.interrupts > 1:
                    self._log(
                        f"no longer waiting for the end; {DMS} show {self.key[:8]} shows the deployment"
                    )
                    return None
                self._log("shutting it down; press Ctrl-C again to return without waiting")
                self._shut_down()

    def _has_work(self) -> bool:
        """Return whether something is to be done that no change on the site will announce."""
        return (
            self.session.interrupted or self._has_new_signal() or self._is_overdue() or self._should_attach()
        )

    def _has_new_signal(self) -> bool:
        return bool(self.signal) and not self.interrupts

    def _is_overdue(self) -> bool:
        return self.limit is not None and time.monotonic() > self.limit and not self.timed_out

    def _should_attach(self) -> bool:
        return self.tty and self.status == "Running" and not self.attached and not self.interrupts

    def _shut_down_if_due(self) -> None:
        if self._has_new_signal():
            self.interrupts = 1
            self._shut_down()
            with suppress(OSError):  # the reader of a pipe may have got the same signal
                self._log(f"{signal.Signals(self.signal).name}: shutting it down")
        if self._is_overdue():
            self.timed_out = True
            self._log(f"not finished after {self.timeout_s:g} s: shutting it down")
            self._shut_down()

    def _poll(self) -> RunState:
        # Sites before release 0.5 ignore `fields`.
        document: RunState = self.session.get(
            f"/deployments/{self.key}/", fields=",".join(RunState.__annotations__)
        )
        self._allocations = None
        has_changed, self.status = document["status"] != self.status, document["status"]
        if document.get("awaits") and document["status"] == "Preparing" and "awaits" not in self.said:
            self.said.add("awaits")
            self._log(document["reason"])
        if self.at_terminal and (self.is_starting or has_changed):
            self._show_progress(document)
        if self.tty and document["status"] not in TERMINAL:
            if self._should_attach():
                self._print_ports()
                self._attach()
        elif not self.attached and self._may_have_new_instance(has_changed):
            self._follow_current_instance()
        if document["status"] == "Running" and "ports" not in self.said:
            self._print_ports()
        return document

    def _may_have_new_instance(self, has_status_changed: bool) -> bool:
        if not self.followers:
            return self.status != "Preparing"
        return self.status != "ShuttingDown" and (has_status_changed or self.followers[-1].has_ended)

    def _fetch_allocations(self) -> list[answers.Allocation]:
        """Return the allocations. They are read at most once after each reading of the deployment."""
        if self._allocations is None:
            self._allocations = fetch_allocations(self.session, self.key)
        return self._allocations

    def _log(self, text: str) -> None:
        self.progress.clear()
        self.session.output.log(text)

    def _show_progress(self, document: RunState) -> None:
        allocation = next(iter(self._fetch_allocations()), None)
        self.is_starting = allocation is None or allocation["status"] == "pending"
        self.progress.show(document["reason"], allocation)

    def _follow_current_instance(self) -> None:
        """Print the log of the task's instance. It gets another one if its GPU fails or its machine is taken back."""
        allocations = self._fetch_allocations()
        if not allocations:
            return
        current = allocations[0]
        instance = current.get("instance", current["id"])  # early releases have only the id
        if instance == self.instance or (self.instance and current["status"] == "pending"):
            return
        attempt = 0
        if self.instance:
            self._leave_replaced_instance()
            attempt = current["attempt"]  # without it, the log may begin with that of the attempt before
        if self.at_terminal:
            self.progress.show_machine(current)
        self.instance, lock = instance, threading.Lock()
        for stream in ("stdout", "stderr"):
            self.followers.append(
                LogStreamFollower(
                    self.session, instance, stream, lock, attempt, self.progress.yield_to_output
                )
            )
            self.followers[-1].start()
        if self.feeder is not None:
            self.feeder.start()

    def _leave_replaced_instance(self) -> None:
        has_run = False
        with suppress(Refusal):  # one that was never started may be deleted, and its machine may be away
            has_run = bool(self.session.get(f"/allocations/{self.instance}/")["started_at"])
            for follower in self.followers:
                follower.finish()
        self.followers = []
        if not has_run:
            return
        self._log(f"the command starts again; {DMS} show {self.key[:8]} says why")
        if self.feeder is not None and self.feeder.has_attached:
            self.feeder.problem = Refusal("input_consumed", "an earlier attempt has read it")
            self._shut_down()

    def _attach(self) -> None:
        """Connect this terminal to that of the command until it ends. If it has ended before, its log is printed."""
        from dmsweb.cli.deployment.terminal import run_exec_session

        self.progress.yield_to_output()
        request = {"EnsembleID": self.key, "Attach": True} | build_terminal_fields(has_tty=True)
        try:
            code = run_exec_session(self.session, self.session.call(EXEC, request)["Path"], has_tty=True)
        except Refusal as refusal:
            if refusal.code in ENDED_CODES | {NOT_YET}:
                return
            self.session.output.print_problem(refusal.to_problem())
            self._shut_down()
            code = 0
        self.attached = True
        if code > BY_SIGNAL:
            self._handle_signal(code - BY_SIGNAL, None)

    def _print_ports(self) -> None:
        self.said.add("ports")
        for item in self._fetch_allocations():
            for port in item["ports"]:
                self._log(f"port {port['public']} leads to {port['private']}/{port['protocol']}")

    def _shut_down(self) -> None:
        try:
            self.session.call("/dms/node/deployment/shutdown", {"ID": self.key})
        except Refusal as refusal:
            # The deployment may have ended by itself at this moment; the next poll shows that.
            self._log(refusal.detail)

    def _report_outcome(self, document: RunState, remove: bool) -> int:
        if self.feeder is not None:
            self.feeder.finish()
        for follower in self.followers:
            follower.finish()
        allocations = self._fetch_allocations()
        exit_code = allocations[0]["exit_code"] if allocations else None
        code = self._compute_exit_code(document, exit_code)
        reasons = document["reasons"] if exit_code is None and document["status"] == "Failed" else []
        outcome: dict[str, Any] = {
            "id": self.key,
            "status": document["status"],
            "reason": document["reason"],
            "reasons": reasons,
            "exit_code": exit_code,
            "stdout": "",
            "stderr": "",
        }
        for follower in self.followers:
            written = b"".join(follower.chunks)
            try:
                outcome[follower.stream] = written.decode()
            except UnicodeDecodeError:
                outcome[follower.stream] = written.decode("utf-8", "replace")
                outcome[f"{follower.stream}_base64"] = base64.b64encode(written).decode()
        outcome["log"] = outcome["stdout"] + outcome["stderr"]
        if missing := list(dict.fromkeys(text for follower in self.followers for text in follower.missing)):
            outcome["missing"] = missing
            code = code or EXIT_DMS_ERROR
        if self.feeder is not None and self.feeder.problem is not None:
            code = code or EXIT_DMS_ERROR
            self.session.output.print_problem(
                {"detail": f"the command did not get all of its standard input: {self.feeder.problem.detail}"}
            )
        if allocations and self.results and not self.results.download(self.key, allocations[0]["id"]):
            code = code or EXIT_DMS_ERROR
        self.session.show(outcome, lambda out: None)
        for text in missing:
            self.session.output.print_problem({"detail": f"a part of the output is missing: {text}"})
        if document["status"] == "Failed":
            self._explain_failure(allocations, exit_code)
        if remove:
            self._delete_deployment(has_output=not missing)
        return code

    def _explain_failure(self, allocations: list[answers.Allocation], exit_code: int | None) -> None:
        document = self.session.deployment(self.key)
        if remedy := explain_local_image(self.session, document, allocations):
            self.session.output.report_problem(remedy)
        elif exit_code is None or allocations[0]["reason"] != "exit_code":
            self.session.output.report_problem(hide_inner_names(document["reason"]) or "failed")
            for line in dict.fromkeys(
                map(format_reason_line, document["reasons"] if exit_code is None else ())
            ):
                self._log(f"  - {hide_inner_names(line)}")
        elif self.at_terminal:  # a script gets only the command's own output
            print_placement_warnings(self.session, document.get("warnings", []), with_rights=True)

    def _compute_exit_code(self, document: RunState, exit_code: int | None) -> int:
        if self.timed_out:
            return EXIT_TIMED_OUT
        if self.interrupts:
            return 128 + (self.signal or signal.SIGINT)
        if exit_code is not None:
            # An executor may report a signal as a negative number.
            return exit_code if 0 <= exit_code <= 255 else 128 + abs(exit_code) % 128
        return 0 if document["status"] == "Completed" else EXIT_DMS_ERROR

    def _delete_deployment(self, *, has_output: bool) -> None:
        if not has_output or (self.results is not None and not self.results.confirm_saved()):
            message = (
                f"the deployment stays, because not all has come back: {DMS} delete {self.key[:8]} deletes it"
            )
            self._log(message)
            return
        try:
            self.session.call("/dms/node/deployment/delete", {"ID": self.key})
        except Refusal as refusal:
            self._log(f"the deployment was not deleted: {refusal.detail}")
