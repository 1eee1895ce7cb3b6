"""`cancel`, `stop`, `start`, `restart`, `delete` and `prune`: control deployments, delete ended ones."""

import shlex
import time
from dataclasses import replace
from itertools import islice
from typing import Final

import click

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.rules.states import TERMINAL, Desired
from dmsweb.cli.common.behavior_commands import call_and_print
from dmsweb.cli.common.completion import complete_deployment_names, deployments_argument
from dmsweb.cli.common.impact import can_prompt, confirm_data_loss
from dmsweb.cli.common.options import Seconds, make_wait_timeout_option
from dmsweb.cli.common.output import EXIT_FAILED, EXIT_TIMED_OUT, EXIT_UNKNOWN, Output
from dmsweb.cli.common.session import Session, cli_command
from dmsweb.cli.costs.price import accept_price_option, call_with_price_confirmation
from dmsweb.cli.deployments.project import (
    deployment_argument,
    fetch_display_name,
    require_own_project,
    resolve_deployment_and_services,
    resolve_deployment_name,
)
from dmsweb.cli.deployments.services import deployment_services_argument, resolve_replica_names
from dmsweb.cli.deployments.waiting import fetch_event_count, wait_and_report_outcome
from dmsweb.cli.updates.versions import cancel_update
from dmsweb.client import answers
from dmsweb.client.instances import UNENDED
from dmsweb.client.rerun.changed_files import iter_changed_files
from dmsweb.client.session import suppress_missing_or_forbidden, warn_on_refusal
from dmsweb.client.waiting import watch_site
from node.actors.rules.headers import DELETES_DATA
from node.machines.rules.quantities import format_byte_size
from node.pages.rules.states import ACTIONS, get_state_label
from workers.browse.tree import format_file_name

DELETE: Final = "/dms/node/deployment/delete"
STATUS: Final = "/dms/node/deployment/status"
NOT_ENDED = "deployment_not_ended"
CHANGED_NAMED_MAX: Final = 3
_wait_option = click.option("--wait", is_flag=True, help="Wait until it has ended.")
_timeout_option = click.option(
    "--timeout", type=Seconds(0), default=120.0, help="With --wait: seconds to wait; then exit code 3."
)
grace_option = click.option(
    "--grace",
    "-t",
    type=Seconds(0),
    help="Seconds until the containers are killed. On other sites, the grace period in the deployment's file applies.",
)


def _build_grace_field(grace: float | None) -> dict[str, float]:
    """Return the member for `--grace`."""
    return {} if grace is None else {"GraceSeconds": grace}


@cli_command(
    "cancel",
    help="Roll back the update in progress, or end a job or a deployment that has not started yet. "
    "A running service stays; `stop` stops it.",
)
@click.argument("deployment", shell_complete=complete_deployment_names)
@_wait_option
@_timeout_option
def cancel(session: Session, deployment: str, wait: bool, timeout: float) -> None:
    """Invoke /dms/node/deployment/update/cancel, or else /dms/node/deployment/shutdown."""
    document = session.deployment(deployment)
    if document.get("update"):
        cancel_update(session, document, wait, timeout)
    elif _has_started_service(document):
        # The update that somebody wants to cancel may have ended a moment ago.
        raise Refusal(
            "no_update",
            f"{document['name']} has no update to cancel, and stays as it is",
            status=409,
            hint=f"{DMS} deployments rollback {deployment} goes back a version, and {DMS} stop {deployment} stops it",
        )
    else:
        _stop_deployment(session, deployment, wait, timeout)


def _has_started_service(document: answers.DeploymentDetail) -> bool:
    specs = document["ensemble"]["V1"]["allocations"].values()
    # A service outside its running hours has ended for now.
    has_started = document["running_at"] or document["asleep_at"] or document["status"] in TERMINAL
    return bool(has_started) and any(spec["type"] == "service" for spec in specs)


def _stop_deployment(
    session: Session, deployment: str, wait: bool, timeout: float, grace: float | None = None
) -> None:
    response = session.call("/dms/node/deployment/shutdown", {"ID": deployment, **_build_grace_field(grace)})
    for machine in response.get("Offline") or ():
        session.output.log(
            f"warning: {machine} is unreachable; the work may still run there until the next contact"
        )
    end = _wait_until_ended(session, deployment, timeout, response) if wait else None
    message = _describe_stop_outcome(end) if end else ACTIONS["stop"].done
    outcome = {name: value for name, value in (end or {}).items() if name in ("Outcome", "Unreached")}
    session.show(
        {**response, **outcome},
        lambda out: out.print_line(f"{fetch_display_name(session, deployment)} {message}"),
    )
    if outcome.get("Unreached"):
        session.exit(EXIT_UNKNOWN)


def _wait_until_ended(
    session: Session, deployment: str, timeout: float, response: object
) -> answers.DeploymentStatusResponse:
    """Wait until a deployment has ended, and return its status. If the time is over, show `response` and exit."""
    key = deployment
    with suppress_missing_or_forbidden():  # a token that may only read the status polls by the name
        key = session.deployment(deployment)["id"]
    for status in watch_site(
        session, f"deployment.{key}", lambda: session.call(STATUS, {"ID": deployment}), timeout
    ):
        if status["Status"] in TERMINAL:
            break
    else:
        session.show(response, lambda out: None)
        session.output.log(
            f"{fetch_display_name(session, deployment)} is still "
            f"{get_state_label(status['Status']).lower()} after {timeout:g} s; "
            f"the stop continues: {DMS} show {deployment}"
        )
        session.exit(EXIT_TIMED_OUT)
    return status


def _wait_for_allocation_end(session: Session, allocation_id: str, timeout_s: float) -> str:
    """Wait until an allocation has ended or the time is over, and return its status."""
    group = f"deployment.{allocation_id.partition('_')[0]}"
    for row in watch_site(session, group, lambda: session.get(f"/allocations/{allocation_id}/"), timeout_s):
        if row["status"] not in UNENDED:
            break
    return str(row["status"])


def _wait_for_pending_stop(session: Session, deployment: str, timeout: float) -> None:
    """Wait for a stop that is under way. Docker's `stop` returns at the end, so scripts go on with `rm` or `start`."""
    document = None
    with suppress_missing_or_forbidden():  # the verb's own call says what is wrong
        document = session.deployment(deployment)
    if document and document.get("desired") == Desired.STOP and document["status"] not in TERMINAL:
        session.output.log(f"waiting until {document['name']} has stopped")
        _wait_until_ended(session, document["id"], timeout, {})


def _describe_stop_outcome(response: answers.DeploymentStatusResponse) -> str:
    """Return what follows the name of a deployment that was stopped."""
    if names := response.get("Unreached"):
        return f"is asked to stop, {', '.join(names)} not reached yet"
    phrases = {
        "completed": "has finished before it was stopped",
        "failed": "has failed; nothing of it runs any more",
    }
    outcome = response.get("Outcome") or "stopped"
    return phrases.get(outcome, f"is {get_state_label(outcome).lower()}")


@cli_command(
    "delete",
    help="Delete a deployment that has ended, with its logs, tokens and containers. Its volumes keep their "
    "data, unless you give --volumes.",
)
@deployment_argument
@click.option("--stop", "stops", is_flag=True, help="Stop it first, if it has not ended.")
@click.option(
    "--volumes",
    "-v",
    is_flag=True,
    help="Also delete its volumes with their files. A volume stays if it is external, holds a folder of the project, "
    "or is used by another deployment.",
)
@click.option("--dry-run", is_flag=True, help="Only list what would be deleted.")
@click.option(
    "--timeout", type=Seconds(0), default=120.0, help="Seconds to wait for its stop; then exit code 3."
)
@grace_option
def delete(
    session: Session,
    deployment: str,
    stops: bool,
    volumes: bool,
    dry_run: bool,
    timeout: float,
    grace: float | None,
) -> None:
    """Invoke /dms/node/deployment/delete."""
    if not deployment:
        deployment = resolve_deployment_name(session, "")
        require_own_project(session, deployment)
    response = _delete_deployment(
        session, deployment, stops=stops, volumes=volumes, dry_run=dry_run, timeout=timeout, grace=grace
    )
    session.show(response, lambda out: None)


@cli_command("rm", help="Delete deployments that have ended, as `delete` does. Their volumes stay.")
@deployments_argument
@click.option("--force", "-f", is_flag=True, help="Stop those first that have not ended.")
@click.option(
    "--volumes", "-v", "unnamed", is_flag=True, help="Also delete the unnamed volumes that they have created."
)
@click.option(
    "--timeout", type=Seconds(0), default=120.0, help="Seconds to wait for a stop; then exit code 3."
)
def rm(session: Session, deployments: tuple[str, ...], force: bool, unnamed: bool, timeout: float) -> None:
    """Delete each deployment, also after one was refused. With --json, `Deleted` and `Refused` have the answers."""
    deleted, refused = [], []
    for key in deployments:
        try:
            deleted.append(
                _delete_deployment(
                    session.copy_for_selection(),
                    key,
                    stops=force,
                    unnamed=unnamed,
                    dry_run=False,
                    timeout=timeout,
                )
            )
        except Refusal as refusal:
            problem = refusal.to_problem()
            if refusal.code == NOT_ENDED:
                problem["hint"] = f"{DMS} delete --stop {shlex.quote(key)} stops it first"
            refused.append(problem)
            session.output.print_problem(problem)
    session.show({"Deleted": deleted, "Refused": refused}, lambda out: None)
    if refused:
        session.exit(EXIT_FAILED)


def _delete_deployment(
    session: Session,
    deployment: str,
    *,
    stops: bool,
    volumes: bool = False,
    unnamed: bool = False,
    dry_run: bool,
    timeout: float,
    grace: float | None = None,
) -> answers.DeleteResponse:
    """Delete a deployment, tell people what went with it, and return the site's answer."""
    name = deployment if session.json else fetch_display_name(session, deployment)
    payload: dict[str, object] = {"ID": deployment} | ({"WithVolumes": True} if volumes else {})
    if unnamed:
        payload["WithUnnamedVolumes"] = True
    if stops and not dry_run:
        # Nothing is stopped for somebody who may not delete it.
        payload["ID"] = key = session.call(DELETE, payload | {"DryRun": True})["ID"]
        # The verb says that it deletes, so a script needs no --yes for what the stop deletes.
        deleting = replace(session, yes=not can_prompt(session))
        try:
            stopping = deleting.call(
                "/dms/node/deployment/shutdown", {"ID": deployment, **_build_grace_field(grace)}
            )
        except Refusal as refusal:
            if refusal.code != "deployment_not_running":
                raise
        else:
            session.output.log(f"stopping {name}")
            _wait_until_ended(session, key, timeout, stopping)
    elif not dry_run:
        _wait_for_pending_stop(session, deployment, timeout)
    response = session.call(DELETE, payload | ({"DryRun": True} if dry_run else {}))
    verb_form = "would be" if dry_run else "is"

    if not session.json:
        out = session.output
        out.print_line(
            f"{name} ({response['ID'][:8]}) {verb_form} deleted; the site only remembers who ran it, and when"
        )
        if results := response.get("UnfetchedResults"):
            out.print_line(f"its {results} would be deleted")
        if services := response.get("KeptContainers"):
            out.print_line(f"what {', '.join(services)} wrote outside volumes {verb_form} deleted")
        for remaining in response.get("RemainingVolumes") or ():
            out.print_line(f"the volume {remaining} stays; {DMS} volumes delete {remaining} deletes it")
        for key in response.get("OneOffs") or ():
            out.print_line(f"its one-off {key[:8]} {verb_form} deleted")
        _print_deleted_volumes(out, response, verb_form)
        for volume in response.get("ItsVolumes") or ():
            fate = f"stays: {volume['Spared']}" if volume["Spared"] else f"{verb_form} deleted with its files"
            out.print_line(
                f"the volume {volume['Name']} on {volume['Node']} ({format_byte_size(volume['UsedBytes'])}) {fate}"
            )
    return response


def _print_deleted_volumes(
    out: Output, response: answers.DeleteResponse | answers.PruneResponse, verb_form: str
) -> None:
    for name in response.get("Volumes", ()):
        out.print_line(f"the unnamed volume {name} {verb_form} deleted with its files")


@cli_command(
    "prune",
    help="Delete all your ended deployments (--all), or those that ended before a time (--before). "
    "Those with results that were never downloaded stay, and so do volumes.",
)
@click.option(
    "--before",
    default="",
    metavar="WHEN",
    help="Delete those that ended before this time: 7d or 36h ago, or a date.",
)
@click.option("--all", "everything", is_flag=True, help="Delete those that ended at any time.")
@click.option(
    "--all-owners", is_flag=True, help="Delete the deployments of all people; only for administrators."
)
@click.option(
    "--volumes", "unnamed", is_flag=True, help="Also delete the unnamed volumes that they have created."
)
@click.option("--dry-run", is_flag=True, help="Only list what would be deleted.")
@call_and_print(
    "/dms/node/deployment/prune",
    Before="before",
    All="everything",
    AllOwners="all_owners",
    WithUnnamedVolumes="unnamed",
    DryRun="dry_run",
)
def prune(out: Output, answer: answers.PruneResponse, dry_run: bool) -> None:
    for key in answer["Deployments"]:
        out.print_line(f"{key}  {answer.get('Names', {}).get(key, '')}".rstrip())
    out.print_line(f"{answer['Total']} deployments {'would be' if dry_run else 'are'} deleted")
    _print_deleted_volumes(out, answer, "would be" if dry_run else "is")
    for key, name in (answer.get("Unfetched") or {}).items():
        out.print_line(f"{name} stays: its results were never downloaded; {DMS} delete {key[:8]} deletes it")


@cli_command(
    "restart",
    help="Restart all or some services of a deployment, in the order of depends_on. "
    "Services that have ended start again.",
)
@deployment_services_argument
@click.option("--wait", is_flag=True, help="Wait until all its services are up, or it has ended.")
@make_wait_timeout_option(120)
def restart(session: Session, words: tuple[str, ...], wait: bool, timeout: float) -> None:
    deployment, services = resolve_deployment_and_services(session, words)
    _wait_for_pending_stop(session, deployment, timeout)
    names = resolve_replica_names(session, deployment, services)
    payload: dict[str, object] = {"ID": deployment}
    if len(names) > 1:
        payload["AllocationNames"] = names
    elif names:
        payload["AllocationName"] = names[0]
    else:
        payload["All"] = True
    event_offset = fetch_event_count(session, session.deployment(deployment)["id"]) if wait else 0
    response = session.call("/dms/node/allocation/restart", payload)
    lines = [
        f"{_format_service_name(session, deployment, name)} {_describe_requested_action(response, 'restart')}"
        for name in response.get("Restarted") or [response["AllocationID"]]
    ]
    _warn_about_unchanged_files(session, deployment)
    if wait:
        wait_and_report_outcome(
            session, response["AllocationID"].partition("_")[0], timeout, {}, event_offset
        )
    else:
        session.show(response, "\n".join(lines))


def _warn_about_unchanged_files(session: Session, deployment: str) -> None:
    """Say that a restart brings no edits. With Compose it does, because the files are mounted from the folder."""
    with suppress_missing_or_forbidden():
        specs = session.deployment(deployment)["ensemble"]["V1"]["allocations"].values()
        if any(spec["execution"].get("params", {}).get("files") for spec in specs):
            command = "apply" if session.project is None else "compose up -d"
            session.output.log(f"mounted files stay as they were deployed; {DMS} {command} brings your edits")


def _format_service_name(session: Session, deployment: str, allocation: str) -> str:
    """Return `SERVICE of DEPLOYMENT` for the id of an allocation, or for `node.allocation`."""
    return f"{allocation.partition('.')[2] or allocation} of {fetch_display_name(session, deployment)}"


def _describe_requested_action(response: answers.AllocationControlResponse, action: str) -> str:
    """Say what becomes of an allocation. Its site or node may get the wish only later."""
    if names := response.get("Unreached"):
        return f"will {action} once {', '.join(names)} answers again"
    return ACTIONS[action].done


@cli_command("stop", help="Stop a deployment, or some of its services; `start` starts it again.")
@deployment_services_argument
@_wait_option
@_timeout_option
@grace_option
def stop(session: Session, words: tuple[str, ...], wait: bool, timeout: float, grace: float | None) -> None:
    """Invoke /dms/node/deployment/shutdown, or /dms/node/allocation/stop for each allocation."""
    deployment, services = resolve_deployment_and_services(session, words)
    wait |= grace is not None  # as in Docker, whose option this is
    if not services:
        _stop_deployment(session, deployment, wait, timeout, grace)
        return
    stopped = _stop_allocations(
        session, deployment, resolve_replica_names(session, deployment, services), grace
    )
    keys, started_at = [response["AllocationID"] for response in stopped], time.monotonic()
    first, more = stopped[0], {"AllocationIDs": keys} if len(keys) > 1 else {}
    for key in keys if wait else ():
        status = _wait_for_allocation_end(session, key, started_at + timeout - time.monotonic())
        if status in UNENDED:
            session.show({**first, **more}, lambda out: None)
            session.output.log(
                f"still {get_state_label(status).lower()} after {timeout:g} s; "
                f"{_format_service_name(session, deployment, key)} {_describe_requested_action(first, 'stop')}"
            )
            session.exit(EXIT_TIMED_OUT)
        first.pop("Unreached", None)
    outcomes = {
        response["AllocationID"]: "has ended" if wait else _describe_requested_action(response, "stop")
        for response in stopped
    }
    lines = [
        f"{_format_service_name(session, deployment, key)} {outcome}" for key, outcome in outcomes.items()
    ]
    session.show({**first, **more}, "\n".join(lines))


def _stop_allocations(
    session: Session, deployment: str, names: list[str], grace: float | None
) -> list[answers.AllocationControlResponse]:
    """Stop those of the allocations that run. Raises Refusal if none does."""
    stopped = []
    for name in names:
        try:
            stopped.append(
                session.call(
                    "/dms/node/allocation/stop",
                    {"ID": deployment, "AllocationName": name, **_build_grace_field(grace)},
                )
            )
        except Refusal as refusal:
            if refusal.code != "allocation_not_running" or (name == names[-1] and not stopped):
                raise
    return stopped


def _warn_of_older_code(session: Session, deployment_id: str) -> None:
    """Say that a job runs its last upload, if the folder has changed since."""
    with warn_on_refusal(session.output, "its upload could not be compared with the folder"):
        job = session.deployment(deployment_id)
        names = [
            format_file_name(path) for path in islice(iter_changed_files(session, job), CHANGED_NAMED_MAX + 1)
        ]
        if names:
            listed = ", ".join(names[:CHANGED_NAMED_MAX]) + (" and more" if names[CHANGED_NAMED_MAX:] else "")
            session.output.warn(
                f"{job['name']} runs the code that was uploaded earlier; changed since: {listed}",
                f"for today's code: {DMS} stop {deployment_id[:8]}, and the same {DMS} run again",
            )


@cli_command("start", help="Start a stopped or failed deployment again, or only some of its services.")
@deployment_services_argument
@click.option(
    "--resume/--no-resume",
    default=None,
    help="Continue a job with its results, or start it empty. Default: continue, unless it has finished.",
)
@click.option("--wait", is_flag=True, help="Wait until all its services are up, or it has ended.")
@make_wait_timeout_option(120)
@accept_price_option
def start(
    session: Session, words: tuple[str, ...], resume: bool | None, wait: bool, timeout: float, yes: bool
) -> None:
    try:
        deployment, services = resolve_deployment_and_services(session, words)
    except click.UsageError:
        raise click.UsageError(f"name the deployment to start; {DMS} up starts the site") from None
    _wait_for_pending_stop(session, deployment, timeout)
    payload: dict[str, object] = {
        "ID": deployment,
        "AllocationNames": resolve_replica_names(session, deployment, services),
    }
    if resume is not None:
        payload["Resume"] = resume
    try:
        response = call_with_price_confirmation(session, "/dms/node/deployment/start", payload, yes=yes)
    except Refusal as refusal:
        if refusal.code != DELETES_DATA:
            raise
        confirm_data_loss(replace(session, yes=yes), refusal.detail)
        response = call_with_price_confirmation(
            session, "/dms/node/deployment/start", payload | {"Force": True}, yes=yes
        )
    name, started = (
        fetch_display_name(session, deployment),
        ", ".join(key.split(".", 1)[-1] for key in response["Started"]),
    )
    message = f"starting {started} of {name}" if started else f"{name}: nothing of it has ended"
    if started:
        _warn_of_older_code(session, response["ID"])
    if unreached := response.get("Unreached"):
        message += f", once {', '.join(unreached)} answers again"
    if not wait:
        session.show(response, message)
        return
    session.output.log(message)
    # The steps of its earlier life are not those of this start.
    wait_and_report_outcome(session, response["ID"], timeout, {}, fetch_event_count(session, response["ID"]))
