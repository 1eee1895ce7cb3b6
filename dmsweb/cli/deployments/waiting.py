"""Waits until a deployment is up or has ended, or until its services have failed too often, and shows its steps."""

import shlex
import time
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.results.rules.descriptions import AttemptResults
from deployments.rules.progress import NO_PROGRESS, Progress, parse_progress_kind
from deployments.rules.states import TERMINAL
from dmsweb.cli.common.options import RenewedTimeout
from dmsweb.cli.common.output import EXIT_FAILED, EXIT_TIMED_OUT, Output
from dmsweb.cli.common.session import Session
from dmsweb.cli.common.terminal_filter import TerminalFilter
from dmsweb.cli.deployments.show import (
    format_deployment_heading,
    format_service_urls,
    print_placement_warnings,
    print_suggested_action,
)
from dmsweb.cli.images.local_image import explain_local_image
from dmsweb.client import answers
from dmsweb.client.instances import format_deployment_state
from dmsweb.client.time_limit import compute_deadline, limit_requests
from dmsweb.client.waiting import (
    REQUEST_MAX_S,
    fetch_allocations,
    fetch_services,
    is_instance_up,
    wait_until_settled,
)

if TYPE_CHECKING:
    from dmsweb.client.waiting import AwaitedDeployment

LINES_SHOWN = 20
STEPS_EVERY_S = 1.0
SILENCE_MAX_S = 9.0


class EventPrinter:
    """Prints the events of a deployment to stderr as they come. The first `event_offset` ones are left out.

    When there is none for ten seconds, it prints what the deployment waits for.
    """

    def __init__(self, session: Session, deployment_id: str, event_offset: int = 0) -> None:
        self._session = session
        self._path = f"/deployments/{deployment_id}/events/"
        self._event_offset = event_offset
        self._next = 0.0
        self._has_postponed = False
        self._last = ""
        self._key = deployment_id
        self._started_at = self._printed_at = self._advanced_at = time.monotonic()
        self._progress: dict[str, Progress] = {}  # of the instances that start, as last seen

    def make_renewal(self, timeout_s: float) -> Callable[[], float] | None:
        """Return `renewed_at` for a wait, or None if its timeout is fixed."""
        return (lambda: self._advanced_at) if isinstance(timeout_s, RenewedTimeout) else None

    def is_due(self) -> bool:
        """Return whether there may be something to print even without a further change."""
        now = time.monotonic()
        return now >= self._next and (self._has_postponed or now - self._printed_at >= SILENCE_MAX_S)

    def print_new_events(self, *, last: bool = False) -> None:
        """Print what is new, if the last look was long enough ago or there will be no other."""
        self._has_postponed = not last and time.monotonic() < self._next
        if self._has_postponed:
            return
        self._next = time.monotonic() + STEPS_EVERY_S
        for event in self._session.pages(self._path, start=self._event_offset):
            # A deployment of one allocation fails in the same words.
            if event["text"] != self._last:
                self._session.output.log(f"  {event['text']}")
            self._last = event["text"]
            self._event_offset += 1
            self._printed_at = time.monotonic()
        if not last and time.monotonic() - self._printed_at >= SILENCE_MAX_S:
            self._printed_at = time.monotonic()
            if activity := self._describe_activity():
                self._session.output.log(f"  after {self._printed_at - self._started_at:.0f} s: {activity}")

    def _describe_activity(self) -> str:
        """Return what the site does now for the deployment; nothing while its tasks simply run."""
        document = self._session.deployment(self._key)
        if document["status"] in TERMINAL or (document["status"] == "Running" and document["only_tasks"]):
            return ""
        rows = [row for row in fetch_allocations(self._session, self._key) if not is_instance_up(row)]
        self._note_progress(rows)
        details = [f"{row['name']}: {row.get('progress') or row['status']}" for row in rows[:3]]
        return (
            "; ".join(filter(None, [document["reason"], *details]))
            or format_deployment_state(document).lower()
        )

    def _note_progress(self, rows: Iterable[answers.Allocation]) -> None:
        for row in rows:
            if row["status"] == "pending" and not row.get("early_ends"):
                text = row.get("progress", "")
                progress = Progress(text, parse_progress_kind(row.get("progress_kind")))
                if progress.has_advanced_from(self._progress.get(row["name"], NO_PROGRESS)):
                    self._advanced_at = time.monotonic()
                self._progress[row["name"]] = progress


def fetch_event_count(session: Session, deployment_id: str) -> int:
    """Return the length of a deployment's timeline."""
    return int(session.get(f"/deployments/{deployment_id}/events/", limit=1)["total"])


def wait_for_deployment(
    session: Session, deployment_id: str, timeout_s: float, event_offset: int = 0
) -> AwaitedDeployment:
    """Wait for a deployment as `wait_until_settled` does, and show its steps but the first `event_offset` ones."""
    event_printer = EventPrinter(session, deployment_id, event_offset)
    renewed_at = event_printer.make_renewal(timeout_s)
    with limit_requests(compute_deadline(None if renewed_at else timeout_s), REQUEST_MAX_S):
        document = wait_until_settled(
            session,
            deployment_id,
            timeout_s,
            event_printer.print_new_events,
            event_printer.is_due,
            renewed_at,
        )
        event_printer.print_new_events(last=True)
    return document


def wait_and_report_outcome(
    session: Session, deployment_id: str, timeout: float, extra_fields: dict[str, Any], event_offset: int = 0
) -> None:
    """Wait for the deployment, show its status, with `extra_fields` in the document, and exit accordingly."""
    try:
        document = wait_for_deployment(session, deployment_id, timeout, event_offset)
    except KeyboardInterrupt:
        session.output.log(
            f"the deployment continues: {DMS} show {deployment_id[:8]} shows it, {DMS} stop stops it"
        )
        raise
    outcome: dict[str, object] = {
        "id": deployment_id,
        "status": document["status"],
        "reason": document["reason"],
    }
    outcome |= extra_fields
    has_failed = document["status"] == "Failed" or "unwell" in document
    remedy = (
        explain_local_image(session, document, session.pages("/allocations/", deployment=deployment_id))
        if has_failed
        else ""
    )
    if placement := print_placement_warnings(
        session, document.get("warnings", []), with_rights=has_failed and not remedy
    ):
        outcome["warnings"] = [*extra_fields.get("warnings", ()), *placement]

    runs = document["status"] == "Running" and not document["only_tasks"]

    def render(out: Output) -> None:
        out.print_line(format_deployment_heading(document))
        for line in format_service_urls(session, fetch_services(session, deployment_id) if runs else ()):
            out.print_line(line)
        if remedy:
            out.print_line(remedy)
        else:
            print_suggested_action(out, document["reasons"])

    session.show(outcome, render)
    complete = print_result_hints(session, document)
    if document.get("timed_out"):
        state = format_deployment_state(document).lower()
        session.output.log(
            f"still {state} after {timeout:g} s; the deployment continues: {DMS} show {deployment_id[:8]}"
        )
        session.exit(EXIT_TIMED_OUT)
    if has_failed:
        print_failed_log_tails(session, document)
        if document["status"] != "Failed":
            session.output.log(
                f"the deployment continues: {DMS} show {deployment_id[:8]} shows it, {DMS} stop stops it"
            )
        if succession := document.get("succession"):
            session.output.log(succession["words"])
        session.exit(EXIT_FAILED)
    if not complete:
        session.exit(EXIT_FAILED)


def print_failed_log_tails(session: Session, document: AwaitedDeployment) -> None:
    """Print to stderr the last log lines of the allocations that have failed or do not come up."""
    rows = document.get("unwell") or [
        row for row in fetch_allocations(session, document["id"]) if row["status"] == "failed"
    ]
    for row in rows[:3]:
        print_log_tail(session, row["id"], row["name"])


def print_log_tail(session: Session, instance: str, name: str) -> None:
    """Print to stderr the last log lines of an instance, under its name."""
    terminal_filter = TerminalFilter()
    try:
        chunks = session.stream(f"/allocations/{instance}/logs/", tail=LINES_SHOWN)
        text = b"".join(map(terminal_filter.filter_chunk, chunks)).decode().replace("\r", "").rstrip()
    except Refusal as refusal:
        text = f"(its log cannot be read: {refusal.detail})"
    session.output.log(f"== last lines of {name}\n{text}" if text else f"== {name} has written nothing")


def print_result_hints(session: Session, document: answers.DeploymentDetail) -> bool:
    """Say how to get the results that the allocations of an ended deployment have left. False if some are lost."""
    if document["status"] not in TERMINAL:
        return True
    complete = True
    # The newest come first, and each attempt has left its own.
    reported: set[str] = set()
    for event in session.pages("/events/", deployment=document["id"], kind="results"):
        if (key := event["allocation_id"] or "") in reported:
            continue
        reported.add(key)
        name = key.rpartition(".")[2]
        results = AttemptResults.parse(event["data"])
        for place in filter(None, results.places):
            source = shlex.quote(f"{document['id'][:8]}/{name}:{place}")
            session.output.log(f"results: {DMS} deployments cp {source} .")
        for text in results.left_out:
            session.output.log(f"results of {name}: {text}")
        complete &= not results.losses
    return complete
