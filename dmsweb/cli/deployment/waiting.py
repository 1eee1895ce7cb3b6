"""Waits until a deployment is up or has ended, or until its services have failed too often, and shows its steps."""

from __future__ import annotations

import shlex
import time
from functools import cached_property
from typing import TYPE_CHECKING, Any, cast

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.rules.states import TERMINAL
from deployments.spec.formats.results import list_lost_results
from dmsweb.cli.common import answers
from dmsweb.cli.common.output import EXIT_FAILED, EXIT_TIMED_OUT, Output, Safe
from dmsweb.cli.common.session import Session
from dmsweb.cli.deployment.show import address_lines, head_of, next_step, state_word, tell_placement
from dmsweb.pages.wording.rules.terms import in_page_words, without_groups

if TYPE_CHECKING:

    class Awaited(answers.DeploymentDetail, total=False):
        """A deployment after a wait. `unwell` are its services that have failed too often."""

        timed_out: bool
        unwell: list[answers.Allocation]


POLL_S, POLL_MAX_S = 0.1, 0.5
# A service that ended so often in a row before it was up is no longer waited for. Its pauses are 8 s long by then.
EARLY_ENDS_MAX = 4
LINES_SHOWN = 20
STEPS_EVERY_S = 1.0
SILENCE_MAX_S = 9.0


class Steps:
    """Prints the events of a deployment to stderr as they come. The first `told` ones are left out.

    When there is none for ten seconds, it prints what the deployment waits for.
    """

    def __init__(self, session: Session, deployment_id: str, told: int = 0) -> None:
        self._session = session
        self._path = f"/deployments/{deployment_id}/events/"
        self._told = told
        self._next = 0.0
        self._last = ""
        self._key = deployment_id
        self._began = self._said_at = time.monotonic()

    @cached_property
    def _groups(self) -> set[str]:
        """The names of its ensemble nodes, which sentences leave out."""
        return set(self._session.deployment(self._key)["ensemble"]["V1"]["nodes"])

    def tell(self, *, last: bool = False) -> None:
        """Print what is new, if the last look was long enough ago or there will be no other."""
        if not last and time.monotonic() < self._next:
            return
        self._next = time.monotonic() + STEPS_EVERY_S
        for event in self._session.pages(self._path, start=self._told):
            # A deployment of one allocation fails in the same words.
            if event["text"] != self._last:
                text = without_groups(event["text"], self._groups)
                self._session.output.log(f"  {in_page_words(text)}")
            self._last = event["text"]
            self._told += 1
            self._said_at = time.monotonic()
        if not last and time.monotonic() - self._said_at >= SILENCE_MAX_S:
            self._said_at = time.monotonic()
            if doing := self._doing():
                self._session.output.log(f"  after {self._said_at - self._began:.0f} s: {doing}")

    def _doing(self) -> str:
        """Return what the site does now for the deployment; nothing while its tasks simply run."""
        document = self._session.deployment(self._key)
        if document["status"] in TERMINAL or (document["status"] == "Running" and document["only_tasks"]):
            return ""
        rows = [row for row in _allocations(self._session, self._key) if not _is_up(row)]
        steps = [f"{row['name']}: {row.get('progress') or row['status']}" for row in rows[:3]]
        return "; ".join(filter(None, [document["reason"], *steps])) or state_word(document).lower()


def events_so_far(session: Session, deployment_id: str) -> int:
    """Return the length of a deployment's timeline."""
    return int(session.get(f"/deployments/{deployment_id}/events/", limit=1)["total"])


def wait_for(session: Session, deployment_id: str, timeout_s: float, told: int = 0) -> Awaited:
    """Wait for a deployment as `_wait` does, and show its steps but the first `told` ones."""
    steps = Steps(session, deployment_id, told)
    document = _wait(session, deployment_id, timeout_s, steps)
    steps.tell(last=True)
    return document


def _wait(session: Session, deployment_id: str, timeout_s: float, steps: Steps) -> Awaited:
    """Poll until all services of the deployment are up, one has failed too often, or the deployment has ended.

    Returns the deployment as last seen. `timed_out` is added if the time was over, and `unwell` holds the services that
    failed too often.
    """
    began = time.monotonic()
    limit = began + timeout_s
    while True:
        document = cast("Awaited", session.deployment(deployment_id))
        steps.tell()
        if document["status"] in TERMINAL:
            return document
        if not document["only_tasks"] and (document["status"] == "Running" or document["running_at"]):
            rows = _services(session, deployment_id)
            if unwell := [row for row in rows if _given_up(row)]:
                return document | {"unwell": unwell}
            if document["status"] == "Running" and all(map(_is_up, rows)):
                return document
        if time.monotonic() > limit:
            return document | {"timed_out": True}
        rest(began)


def tell_end(
    session: Session, deployment_id: str, timeout: float, more: dict[str, Any], told: int = 0
) -> None:
    """Wait for the deployment, show how it is or has ended, with `more` in the document, and exit accordingly."""
    try:
        document = wait_for(session, deployment_id, timeout, told)
    except KeyboardInterrupt:
        session.output.log(
            f"the deployment continues: {DMS} show {deployment_id[:8]} shows it, {DMS} stop stops it"
        )
        raise
    answer: dict[str, object] = {
        "id": deployment_id,
        "status": document["status"],
        "reason": document["reason"],
    }
    answer |= more
    if placement := tell_placement(session, document.get("warnings", [])):
        answer["warnings"] = [*more.get("warnings", ()), *placement]

    runs = document["status"] == "Running" and not document["only_tasks"]

    def people(out: Output) -> None:
        out.line(head_of(document))
        for line in address_lines(session, _services(session, deployment_id) if runs else ()):
            out.line(line)
        next_step(out, document["reasons"])

    session.show(answer, people)
    whole = tell_results(session, document)
    if document.get("timed_out"):
        state = state_word(document).lower()
        session.output.log(
            f"still {state} after {timeout:g} s; the deployment continues: {DMS} show {deployment_id[:8]}"
        )
        session.exit(EXIT_TIMED_OUT)
    if document["status"] == "Failed" or "unwell" in document:
        last_lines(session, document)
        if document["status"] != "Failed":
            session.output.log(
                f"the deployment continues: {DMS} show {deployment_id[:8]} shows it, {DMS} stop stops it"
            )
        if succession := document.get("succession"):
            session.output.log(succession["words"])
        session.exit(EXIT_FAILED)
    if not whole:
        session.exit(EXIT_FAILED)


def rest(began: float) -> None:
    """Sleep until the next look: a thirtieth of the time since `began`. So a long wait costs the site little."""
    time.sleep(min(POLL_MAX_S, max(POLL_S, (time.monotonic() - began) / 30)))


def last_lines(session: Session, document: Awaited) -> None:
    """Print to stderr the last log lines of the allocations that have failed or do not come up."""
    rows = document.get("unwell") or [
        row for row in _allocations(session, document["id"]) if row["status"] == "failed"
    ]
    for row in rows[:3]:
        tell_log_end(session, row["id"], row["name"])


def tell_log_end(session: Session, instance: str, name: str) -> None:
    """Print to stderr the last log lines of an instance, under its name."""
    safe = Safe()
    try:
        chunks = session.stream(f"/allocations/{instance}/logs/", tail=LINES_SHOWN)
        text = b"".join(safe.text(chunk) for chunk in chunks).decode("utf-8", "replace").rstrip()
    except Refusal as refusal:
        text = f"(its log cannot be read: {refusal.detail})"
    session.output.log(f"== last lines of {name}\n{text}" if text else f"== {name} has written nothing")


def tell_results(session: Session, document: answers.DeploymentDetail) -> bool:
    """Say how to get the results that the allocations of an ended deployment have left. False if some are lost."""
    if document["status"] not in TERMINAL:
        return True
    whole = True
    # The newest come first, and each attempt has left its own.
    told: set[str] = set()
    for event in session.pages("/events/", deployment=document["id"], kind="results"):
        if (key := event["allocation_id"] or "") in told:
            continue
        told.add(key)
        name = key.rpartition(".")[2]
        for place in filter(None, event["data"]["places"]):
            source = shlex.quote(f"{document['id'][:8]}/{name}:{place}")
            session.output.log(f"results: {DMS} cp {source} .")
        for text in event["data"]["left_out"]:
            session.output.log(f"results of {name}: {text}")
        whole &= not list_lost_results(event["data"]["left_out"])
    return whole


def _services(session: Session, deployment_id: str) -> list[answers.Allocation]:
    return [row for row in _allocations(session, deployment_id) if row["type"] == "service"]


def _allocations(session: Session, deployment_id: str) -> list[answers.Allocation]:
    return session.pages("/allocations/", deployment=deployment_id)


def _is_up(row: answers.Allocation) -> bool:
    """Return whether a service is up or has ended. Release 0.1 does not send `up_at`; there, running counts as up."""
    if row.get("restart_why"):  # its facts may still be those of the attempt before
        return False
    return row["status"] != "pending" and (row["status"] != "running" or row.get("up_at", True) is not None)


def _given_up(row: answers.Allocation) -> bool:
    return bool(
        (row["status"] == "failed" and not row.get("restart_why"))
        or row.get("early_ends", 0) >= EARLY_ENDS_MAX
    )
