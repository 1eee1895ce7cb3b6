"""The part of `run` after the submission: it prints the job's id, or follows the job to its end."""

from collections.abc import Sequence
from dataclasses import dataclass

from capabilities.rules.product import DMS
from deployments.ensemble.text.shorthand import parse_gpus
from dmsweb.cli.common.session import Session
from dmsweb.cli.deployments.project import fetch_display_name
from dmsweb.cli.files.stdin import StdinFeeder
from dmsweb.cli.run.watch import RunWatcher, StopPolicy, format_attach_command
from dmsweb.client.results.downloader import ResultsDownloader
from dmsweb.client.results.mapping import ResultMapping
from dmsweb.client.single_task import SingleTask
from dmsweb.client.task_preparation import PreparedTask
from node.machines.rules.executors import get_abilities


@dataclass(frozen=True, slots=True)
class SubmittedJob:
    """A job that the site has accepted. `began_at` is the time at which the person typed the command."""

    session: Session
    id: str
    task: SingleTask
    prepared: PreparedTask
    mappings: Sequence[ResultMapping]
    began_at: float

    def print_id(self) -> None:
        """Print the id for programs, and tell a person how to follow the job."""
        session = self.session
        session.show({"id": self.id, "status": "Preparing", "exit_code": None, "log": ""}, self.id)
        if not session.json:
            advice = f"{DMS} logs -f {self.id[:8]} follows it"
            if self.mappings and not self.task.sleep_after:
                advice = format_attach_command(self.id, self.mappings)
            session.output.log(f"{fetch_display_name(session, self.id)} is submitted; {advice}")

    def follow(self, timeout_s: float | None, *, remove: bool, is_one_off: bool) -> int:
        """Pass input and output on, download the results, and return the exit code."""
        session, task, prepared = self.session, self.task, self.prepared
        has_gpus = session.deployment(self.id)["needed"].get("gpus") if is_one_off else parse_gpus(task.gpus)
        watcher = RunWatcher(
            session,
            self.id,
            timeout_s,
            StdinFeeder(session, self.id, expects_report=not is_one_off) if task.stdin else None,
            ResultsDownloader(session, self.mappings, began_at=self.began_at) if self.mappings else None,
            tty=task.tty,
            # A job with results or a GPU may be days of work, which a closed terminal must not end.
            stop_policy=StopPolicy.NOT_HANGUP if self.mappings or has_gpus else StopPolicy.ALL,
            passes_interrupt=not is_one_off and get_abilities(task.executor).adds_job_init,
            logs_start=bool(prepared.script),
            past_attempts=prepared.previous.attempts if prepared.previous else None,
        )
        code = watcher.follow_until_exit(remove)
        for hint in prepared.explain_failure(watcher.failure_output) if watcher.failure_output else ():
            session.output.log(f"hint: {hint}")
        if prepared.upload and (hint := prepared.upload.explain_replaced_omissions(session.home, self.id)):
            session.output.log(f"hint: {hint}")
        return code
