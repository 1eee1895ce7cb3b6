"""Applies a change after it has shown its plan, and follows its update until that ends or pauses."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import wraps
from typing import Any, Final

import click

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.rules.states import ROLLBACK_STATES, UPDATE_ENDED, Status, UpdateState
from dmsweb.cli.accounts.price import agreed, call_agreed
from dmsweb.cli.change.differences import plan_lines
from dmsweb.cli.common import answers
from dmsweb.cli.common.options import Seconds, confirm
from dmsweb.cli.common.output import EXIT_FAILED, EXIT_TIMED_OUT, Output
from dmsweb.cli.common.session import Session
from dmsweb.cli.deployment.show import address_lines, next_step
from dmsweb.cli.deployment.waiting import Steps, events_so_far, rest, tell_end, tell_log_end

UPDATE: Final = "/dms/node/deployment/update"
LEAVING_S = 30.0
AT_REST = UPDATE_ENDED | {UpdateState.PAUSED, UpdateState.HALTED}

wait_option = click.option(
    "--wait", is_flag=True, help="Wait until the version is up; exit code 1 if it goes back."
)
timeout_option = click.option(
    "--timeout", type=Seconds(0), default=900.0, help="With --wait: seconds to wait; then exit code 3."
)


class UpdateFailed(click.exceptions.Exit):
    """Ends a command whose version has not come up. The reason is printed already."""


@dataclass(frozen=True, slots=True)
class How:
    """The options of every verb that makes a version."""

    note: str
    canary: int
    deadline: float | None
    dry_run: bool
    wait: bool
    timeout: float
    yes: bool


def change_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the options of `How` to a verb, which gets them as `how`."""

    @wraps(command)
    def gathered(session: Session, **values: Any) -> Any:
        how = How(**{name: values.pop(name) for name in How.__slots__})
        return command(session, how=how, **values)

    for option in (
        agreed,
        timeout_option,
        wait_option,
        click.option(
            "--dry-run", is_flag=True, help="Only show the difference; exit code 1 if it does not fit."
        ),
        click.option(
            "--deadline",
            "-t",
            type=Seconds(),
            default=None,
            help="It goes back after so many seconds without progress; default: 600.",
        ),
        click.option(
            "--canary",
            type=click.IntRange(min=0),
            default=0,
            help=f"Pause after so many copies, until {DMS} promote.",
        ),
        click.option("--note", default="", help="A remark for the history."),
    ):
        gathered = option(gathered)
    return gathered


def tell_plan(session: Session, plan: answers.ChangePlanResponse, how: How) -> None:
    """Print the plan of a change. It is the result of a dry run, which ends here."""
    if not how.dry_run:
        session.output.log("\n".join(plan_lines(plan)))
        if plan.get("SecondWriter") and not how.yes:
            confirm("Let the copies write to one volume?", code="second_writer")
        return
    session.show(plan, "\n".join(plan_lines(plan)))
    session.exit(0 if plan["Fits"] else EXIT_FAILED)


def carry_out(
    session: Session, path: str, payload: Mapping[str, object], plan: answers.ChangePlanResponse, how: How
) -> None:
    """Invoke a behavior that makes a version, against the version of its plan, and say how it goes on."""
    asked = {"Note": how.note, "Canary": how.canary, "BaseVersion": plan["Base"]["number"], **payload}
    if how.deadline is not None:
        asked["DeadlineSeconds"] = how.deadline
    idle = not plan["Changed"] and plan["Base"]["state"] != "ended"
    # The timeline so far is not that of this change.
    told = events_so_far(session, plan["ID"]) if how.wait else 0
    key, version, changed = plan["ID"], plan["Base"]["number"], False
    if not idle or "Machines" in payload:
        answer: answers.UpdateResponse = call_agreed(session, path, asked, yes=how.yes)
        key, version, changed = answer["ID"], answer["Version"], answer["Changed"]
    result = {"id": key, "version": version, "changed": changed, "difference": plan["Difference"]}
    if how.wait:
        follow(session, result, how.timeout, told)
        return
    progress = "" if idle else f"\n{DMS} show {key[:8]} shows its progress"
    session.show(result, f"{plan['Name']}  version {version}\n{key}{progress}")


def follow(session: Session, result: dict[str, Any], timeout: float, told: int) -> None:
    """Wait for the `version` of the deployment with the `id`, show `result` with its end, and exit accordingly.

    The first `told` lines of the timeline are left out.
    """
    key, short = result["id"], result["id"][:8]
    update = _update(session, key, result["version"])
    if update is None or (update["state"] in UPDATE_ENDED and not result["changed"]):
        tell_end(session, key, timeout, result, told)  # it launches, or has been up before
        return
    try:
        update = _wait(session, key, update, timeout, told)
    except KeyboardInterrupt:
        session.output.log(
            f"the update continues: {DMS} show {short} shows it, {DMS} cancel {short} goes back"
        )
        raise
    state = update["state"]
    document = _deployment(session, key, LEAVING_S if state == UpdateState.UNDONE else 0)

    def people(out: Output) -> None:
        out.line(f"{document['name']}  {_words(update, short)}\n{key}")
        if state == UpdateState.DONE:
            for line in address_lines(session, session.pages("/allocations/", deployment=key)):
                out.line(line)
        next_step(out, update["reasons"])

    session.show(
        result | {"status": document["status"], "reason": update["reason"], "update": update}, people
    )
    if state not in AT_REST:
        session.output.log(f"still {state} after {timeout:g} s; the update continues: {DMS} show {short}")
        session.exit(EXIT_TIMED_OUT)
    if state not in (UpdateState.DONE, UpdateState.PAUSED):
        tell_failed(session, update["failed"])
        raise UpdateFailed(EXIT_FAILED)


def _wait(session: Session, key: str, update: answers.Update, timeout: float, told: int) -> answers.Update:
    """Show the steps of an update until it has ended or paused, or the time is over; return it as last seen."""
    steps, began = Steps(session, key, told), time.monotonic()
    while update["state"] not in AT_REST and time.monotonic() < began + timeout:
        steps.tell()
        rest(began)
        update = _update(session, key, update["version"]) or update
    steps.tell(last=True)
    return update


def _deployment(session: Session, key: str, patience_s: float) -> answers.DeploymentDetail:
    """Return a deployment once its retired instances have ended. Their logs are complete only then."""
    began = time.monotonic()
    while True:
        document = session.deployment(key)
        if (
            document["status"] != Status.UPDATING
            or document["update"]
            or time.monotonic() >= began + patience_s
        ):
            return document
        rest(began)


def _update(session: Session, key: str, number: int) -> answers.Update | None:
    """Return the update to a version; None if it has none."""
    found = session.get("/versions/", deployment=key, number=number)["items"]
    if not found:
        raise Refusal(
            "not_found", f"version {number} of {key[:8]} is deleted, or no longer shared", status=404
        )
    return found[0]["update"]


def _words(update: answers.Update, short: str) -> str:
    """Return how an update stands."""
    version, reason = f"version {update['version']}", update["reason"]
    back = f"{DMS} cancel {short} goes back"
    match update["state"]:
        case UpdateState.DONE:
            return f"{version} is up"
        case UpdateState.PAUSED:
            return f"{version} is paused, its canaries are up; {DMS} promote {short} goes on, {back}"
        case UpdateState.HALTED:
            return f"{version} is paused: {reason}; apply another one, or {back}"
        case UpdateState.SUPERSEDED:
            return f"{version} is superseded by a later one; {DMS} history {short} shows which"
        case UpdateState.UNDONE:
            return f"{version} has failed, back at version {update['previous']}: {reason}"
        case UpdateState.CANCELLED:
            return f"{version} is cancelled, back at version {update['previous']}: {reason}"
        case state if state in ROLLBACK_STATES:
            return f"going back to version {update['previous']}: {reason}"
    return f"updating to {version}"


def tell_failed(session: Session, instance: str) -> None:
    """Print the last lines of the log of the instance that did not get ready."""
    if instance:
        tell_log_end(session, instance, instance.partition("_")[2].partition(".")[2])
