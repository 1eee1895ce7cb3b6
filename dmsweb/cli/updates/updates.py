"""Applies a change after it has shown its plan, and follows its update until that ends or pauses."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import wraps
from typing import Any, Final

import click

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.rules.discards import describe_unchanged_services
from deployments.rules.states import ROLLBACK_STATES, UPDATE_ENDED, Status, UpdateState
from dmsweb.cli.common.impact import confirm_data_loss
from dmsweb.cli.common.options import Seconds, make_wait_timeout_option
from dmsweb.cli.common.output import EXIT_FAILED, EXIT_TIMED_OUT, Output
from dmsweb.cli.common.session import Session
from dmsweb.cli.costs.price import accept_price_option, call_with_price_confirmation
from dmsweb.cli.deployments.show import format_service_urls, print_suggested_action
from dmsweb.cli.deployments.waiting import (
    EventPrinter,
    fetch_event_count,
    print_log_tail,
    wait_and_report_outcome,
)
from dmsweb.cli.updates.differences import format_change_plan
from dmsweb.client import answers
from dmsweb.client.waiting import watch_deployment, watch_site

UPDATE: Final = "/dms/node/deployment/update"
LEAVING_S = 30.0
AT_REST = UPDATE_ENDED | {UpdateState.PAUSED, UpdateState.HALTED}

wait_option = click.option(
    "--wait", is_flag=True, help="Wait until the version is up; exit code 1 if it is rolled back."
)
timeout_option = make_wait_timeout_option(900)


class UpdateFailedError(click.exceptions.Exit):
    """Ends a command whose version has not come up. The reason is printed already."""


@dataclass(frozen=True, slots=True)
class ChangeOptions:
    """The options of every verb that makes a version."""

    note: str
    canary: int
    deadline: float | None
    dry_run: bool
    wait: bool
    timeout: float
    yes: bool
    resume: bool | None = None


def change_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the options of `ChangeOptions` to a verb, which gets them as `how`."""

    @wraps(command)
    def wrapper(session: Session, **values: Any) -> Any:
        options = ChangeOptions(**{name: values.pop(name) for name in ChangeOptions.__slots__})
        return command(session, how=options, **values)

    for option in (
        accept_price_option,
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
            help="Roll back after this many seconds without progress; default: 600.",
        ),
        click.option(
            "--canary",
            type=click.IntRange(min=0),
            default=0,
            help=f"Pause the rolling update after this many replicas, until {DMS} deployments promote.",
        ),
        click.option(
            "--resume/--no-resume",
            default=None,
            help="Continue a job with its results, or start it empty. Default: continue, unless it has finished.",
        ),
        click.option("--note", default="", help="A remark for the history."),
    ):
        wrapper = option(wrapper)
    return wrapper


def print_change_plan(session: Session, plan: answers.ChangePlanResponse, options: ChangeOptions) -> None:
    """Print the plan of a change. It is the result of a dry run, which ends here."""
    if not options.dry_run:
        session.output.log("\n".join(format_change_plan(plan)))
        confirm_discarding_files(session, plan.get("DiscardsUnchanged", ()))
        return
    session.show(plan, "\n".join(format_change_plan(plan)))
    session.exit(0 if plan["Fits"] else EXIT_FAILED)


def confirm_discarding_files(session: Session, services: Sequence[str]) -> None:
    """Raise Refusal unless somebody accepts that unchanged services lose their files."""
    if services:
        confirm_data_loss(session, describe_unchanged_services(services))


def submit_change(
    session: Session,
    path: str,
    payload: Mapping[str, object],
    plan: answers.ChangePlanResponse,
    options: ChangeOptions,
) -> None:
    """Invoke a behavior that makes a version, against the version of its plan, and say how it goes on."""
    request = {
        "Note": options.note,
        "Canary": options.canary,
        "BaseVersion": plan["Base"]["number"],
        **payload,
    }
    if options.deadline is not None:
        request["DeadlineSeconds"] = options.deadline
    if options.resume is not None:
        request["Resume" if options.resume else "NoResume"] = True
    idle = not plan["Changed"] and plan["Base"]["state"] != "ended"
    # The timeline so far is not that of this change.
    event_offset = fetch_event_count(session, plan["ID"]) if options.wait else 0
    key, version, changed = plan["ID"], plan["Base"]["number"], False
    if not idle or "Machines" in payload:
        response: answers.UpdateResponse = call_with_price_confirmation(
            session, path, request, yes=options.yes
        )
        key, version, changed = response["ID"], response["Version"], response["Changed"]
    result = {"id": key, "version": version, "changed": changed, "difference": plan["Difference"]}
    if options.wait:
        follow_update(session, result, options.timeout, event_offset)
        return
    progress = "" if idle else f"\n{DMS} show {key[:8]} shows its progress"
    session.show(result, f"{plan['Name']}  version {version}\n{key}{progress}")


def follow_update(session: Session, result: dict[str, Any], timeout: float, event_offset: int) -> None:
    """Wait for the `version` of the deployment with the `id`, show `result` with its end, and exit accordingly.

    The first `event_offset` lines of the timeline are left out.
    """
    key, short = result["id"], result["id"][:8]
    update = _find_update(session, key, result["version"])
    if update is None or (update["state"] in UPDATE_ENDED and not result["changed"]):
        wait_and_report_outcome(
            session, key, timeout, result, event_offset
        )  # it launches, or has been up before
        return
    try:
        update = _wait_for_update(session, key, update, timeout, event_offset)
    except KeyboardInterrupt:
        session.output.log(
            f"the update continues: {DMS} show {short} shows it, {DMS} deployments cancel {short} goes back"
        )
        raise
    state = update["state"]
    document = _wait_for_retired_instances(session, key, LEAVING_S if state == UpdateState.UNDONE else 0)

    def render(out: Output) -> None:
        out.print_line(f"{document['name']}  {_describe_update(update, short)}\n{key}")
        if state == UpdateState.DONE:
            for line in format_service_urls(session, session.pages("/allocations/", deployment=key)):
                out.print_line(line)
        print_suggested_action(out, update["reasons"])

    session.show(
        result | {"status": document["status"], "reason": update["reason"], "update": update}, render
    )
    if state not in AT_REST:
        session.output.log(f"still {state} after {timeout:g} s; the update continues: {DMS} show {short}")
        session.exit(EXIT_TIMED_OUT)
    if state not in (UpdateState.DONE, UpdateState.PAUSED):
        print_failed_instance_log(session, update["failed"])
        raise UpdateFailedError(EXIT_FAILED)


def _wait_for_update(
    session: Session, key: str, update: answers.Update, timeout: float, event_offset: int
) -> answers.Update:
    """Show the steps of an update until it has ended or paused, or the time is over; return it as last seen."""
    steps, version = EventPrinter(session, key, event_offset), update["version"]
    for latest in watch_site(
        session,
        f"deployment.{key}",
        lambda: _find_update(session, key, version),
        timeout,
        wake_if=steps.is_due,
        renewed_at=steps.make_renewal(timeout),
    ):
        update = latest or update
        if update["state"] in AT_REST:
            break
        steps.print_new_events()
    steps.print_new_events(last=True)
    return update


def _wait_for_retired_instances(session: Session, key: str, timeout_s: float) -> answers.DeploymentDetail:
    """Return a deployment once its retired instances have ended. Their logs are complete only then."""
    for document in watch_deployment(session, key, timeout_s):
        if document["status"] != Status.UPDATING or document["update"]:
            break
    return document


def _find_update(session: Session, key: str, number: int) -> answers.Update | None:
    """Return the update to a version; None if it has none."""
    versions = session.get("/versions/", deployment=key, number=number)["items"]
    if not versions:
        raise Refusal(
            "not_found", f"version {number} of {key[:8]} is deleted, or no longer shared", status=404
        )
    return versions[0]["update"]


def _describe_update(update: answers.Update, short: str) -> str:
    """Return how an update stands."""
    version, reason = f"version {update['version']}", update["reason"]
    back = f"{DMS} deployments cancel {short} goes back"
    match update["state"]:
        case UpdateState.DONE:
            return f"{version} is up"
        case UpdateState.PAUSED:
            return (
                f"{version} is paused, its canaries are up; {DMS} deployments promote {short} goes on, {back}"
            )
        case UpdateState.HALTED:
            return f"{version} is paused: {reason}; apply another one, or {back}"
        case UpdateState.SUPERSEDED:
            return f"{version} is superseded by a later one; {DMS} deployments history {short} shows which"
        case UpdateState.UNDONE:
            return f"{version} has failed, back at version {update['previous']}: {reason}"
        case UpdateState.CANCELLED:
            return f"{version} is cancelled, back at version {update['previous']}: {reason}"
        case state if state in ROLLBACK_STATES:
            return f"going back to version {update['previous']}: {reason}"
    return f"updating to {version}"


def print_failed_instance_log(session: Session, instance: str) -> None:
    """Print the last lines of the log of the instance that did not get ready."""
    if instance:
        print_log_tail(session, instance, instance.partition("_")[2].partition(".")[2])
