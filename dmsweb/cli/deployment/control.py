"""`shutdown`, `cancel`, `stop`, `start`, `restart`, `delete` and `prune`: control deployments, delete ended ones."""

from __future__ import annotations

import shlex
import time
from typing import Final

import click

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.rules.states import TERMINAL, Desired
from dmsweb.cli.accounts.price import agreed, call_agreed
from dmsweb.cli.change.versions import update_cancelled
from dmsweb.cli.common import answers
from dmsweb.cli.common.completion import deployment_names, deployments_argument
from dmsweb.cli.common.lacking import unless_lacking
from dmsweb.cli.common.options import Seconds
from dmsweb.cli.common.output import EXIT_FAILED, EXIT_TIMED_OUT, EXIT_UNKNOWN, Output
from dmsweb.cli.common.session import Session, verb
from dmsweb.cli.common.simple import says
from dmsweb.cli.deployment.project import (
    called,
    deployment_argument,
    meant,
    meant_with_services,
    refuse_anothers,
)
from dmsweb.cli.deployment.services import UNENDED, copies_of, deployment_and_services, instances
from dmsweb.cli.deployment.waiting import events_so_far, rest, tell_end
from node.machine.rules.quantities import format_byte_size
from node.pages.rules.states import ACTIONS, get_state_label

DELETE: Final = "/dms/node/deployment/delete"
STATUS: Final = "/dms/node/deployment/status"
NOT_ENDED = "deployment_not_ended"
_wait = click.option("--wait", is_flag=True, help="Wait until it has ended.")
_timeout = click.option(
    "--timeout", type=Seconds(0), default=120.0, help="With --wait: seconds to wait; then exit code 3."
)
grace_option = click.option(
    "--grace",
    "-t",
    type=Seconds(0),
    help="Seconds until the containers are killed. On other sites, the time of the file counts.",
)


def _graced(grace: float | None) -> dict[str, float]:
    """Return the member for `--grace`. Sites before release 0.4 refuse it."""
    return {} if grace is None else {"GraceSeconds": grace}


@verb("shutdown", help="Stop a deployment; its logs and its timeline stay.")
@click.argument("deployment", shell_complete=deployment_names)
@_wait
@_timeout
def shutdown(session: Session, deployment: str, wait: bool, timeout: float) -> None:
    """Invoke /dms/node/deployment/shutdown."""
    _stop(session, deployment, wait, timeout)


@verb(
    "cancel",
    help="End a deployment in any phase, whether it waits, starts or runs. During an update, go back instead.",
)
@click.argument("deployment", shell_complete=deployment_names)
@_wait
@_timeout
def cancel(session: Session, deployment: str, wait: bool, timeout: float) -> None:
    """Invoke /dms/node/deployment/shutdown, which works in every phase, or /dms/node/deployment/update/cancel."""
    if not update_cancelled(session, deployment, wait, timeout):
        _stop(session, deployment, wait, timeout)


def _stop(session: Session, deployment: str, wait: bool, timeout: float, grace: float | None = None) -> None:
    answer = session.call("/dms/node/deployment/shutdown", {"ID": deployment, **_graced(grace)})
    for machine in answer.get("Offline") or ():
        session.output.log(
            f"warning: {machine} is offline; the work may still run there until the next contact"
        )
    end = _await_end(session, deployment, timeout, answer) if wait else None
    said = _ended_words(end) if end else ACTIONS["stop"].done
    told = {name: value for name, value in (end or {}).items() if name in ("Outcome", "Unreached")}
    session.show({**answer, **told}, lambda out: out.line(f"{called(session, deployment)} {said}"))
    if told.get("Unreached"):
        session.exit(EXIT_UNKNOWN)


def _await_end(
    session: Session, deployment: str, timeout: float, answer: object
) -> answers.DeploymentStatusResponse:
    """Wait until a deployment has ended, and return its status. If the time is over, show `answer` and exit."""
    began = time.monotonic()
    while (found := session.call(STATUS, {"ID": deployment}))["Status"] not in TERMINAL:
        if time.monotonic() > began + timeout:
            session.show(answer, lambda out: None)
            session.output.log(
                f"{called(session, deployment)} is still {get_state_label(found['Status']).lower()} after {timeout:g} s; "
                f"the stop continues: {DMS} show {deployment}"
            )
            session.exit(EXIT_TIMED_OUT)
        rest(began)
    return found


def _await_asked_stop(session: Session, deployment: str, timeout: float) -> None:
    """Wait for a stop that is under way. Docker's `stop` returns at the end, so scripts go on with `rm` or `start`."""
    found = None
    with unless_lacking():  # the verb's own call says what is wrong
        found = session.deployment(deployment)
    if found and found.get("desired") == Desired.STOP and found["status"] not in TERMINAL:
        session.output.log(f"waiting until {found['name']} has stopped")
        _await_end(session, found["id"], timeout, {})


def _ended_words(answer: answers.DeploymentStatusResponse) -> str:
    """Return what follows the name of a deployment that was stopped."""
    if names := answer.get("Unreached"):
        return f"is asked to stop, {', '.join(names)} not reached yet"
    words = {
        "completed": "has finished before it was stopped",
        "failed": "has failed; nothing of it runs any more",
    }
    # Release 0.1 does not send the outcome.
    outcome = answer.get("Outcome") or "stopped"
    return words.get(outcome, f"is {get_state_label(outcome).lower()}")


@verb(
    "delete",
    help="Delete a deployment that has ended, with its logs, tokens and containers. Volumes with a name keep their "
    "data, unless you give --volumes. Unnamed ones go with the last deployment of this name.",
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
        deployment = meant(session, "")
        refuse_anothers(session, deployment)
    answer = _delete(
        session, deployment, stops=stops, volumes=volumes, dry_run=dry_run, timeout=timeout, grace=grace
    )
    session.show(answer, lambda out: None)


@verb("rm", help="Delete deployments that have ended, as `delete` does. Their named volumes stay.")
@deployments_argument
@click.option("--force", "-f", is_flag=True, help="Stop those first that have not ended.")
@click.option(
    "--volumes", "-v", is_flag=True, expose_value=False, help="Has no effect: unnamed volumes always go."
)
@click.option(
    "--timeout", type=Seconds(0), default=120.0, help="Seconds to wait for a stop; then exit code 3."
)
def rm(session: Session, deployments: tuple[str, ...], force: bool, timeout: float) -> None:
    """Delete each deployment, also after one was refused. With --json, `Deleted` and `Refused` have the answers."""
    deleted, refused = [], []
    for key in deployments:
        try:
            deleted.append(_delete(session, key, stops=force, volumes=False, dry_run=False, timeout=timeout))
        except Refusal as refusal:
            problem = refusal.to_problem()
            if refusal.code == NOT_ENDED:
                problem["hint"] = f"{DMS} rm -f {shlex.quote(key)} stops it first"
            refused.append(problem)
            session.output.problem(problem)
    session.show({"Deleted": deleted, "Refused": refused}, lambda out: None)
    if refused:
        session.exit(EXIT_FAILED)


def _delete(
    session: Session,
    deployment: str,
    *,
    stops: bool,
    volumes: bool,
    dry_run: bool,
    timeout: float,
    grace: float | None = None,
) -> answers.DeleteResponse:
    """Delete a deployment, tell people what went with it, and return the site's answer."""
    name = deployment if session.json else called(session, deployment)
    payload: dict[str, object] = {"ID": deployment} | ({"WithVolumes": True} if volumes else {})
    if stops and not dry_run:
        # Nothing is stopped for somebody who may not delete it.
        payload["ID"] = key = session.call(DELETE, payload | {"DryRun": True})["ID"]
        try:
            stopping = session.call("/dms/node/deployment/shutdown", {"ID": deployment, **_graced(grace)})
        except Refusal as refusal:
            if refusal.code != "deployment_not_running":
                raise
        else:
            session.output.log(f"stopping {name}")
            _await_end(session, key, timeout, stopping)
    elif not dry_run:
        _await_asked_stop(session, deployment, timeout)
    answer = session.call(DELETE, payload | ({"DryRun": True} if dry_run else {}))
    verb_form = "would be" if dry_run else "is"

    if not session.json:
        out = session.output
        out.line(
            f"{name} ({answer['ID'][:8]}) {verb_form} deleted; the site only remembers who ran it, and when"
        )
        for service in answer.get("KeptContainers") or ():
            out.line(f"the kept container of {service} {verb_form} deleted with its files")
        for key in answer.get("OneOffs") or ():
            out.line(f"its one-off {key[:8]} {verb_form} deleted")
        _volumes_along(out, answer, verb_form)
        for one in answer.get("ItsVolumes") or ():
            fate = f"stays: {one['Spared']}" if one["Spared"] else f"{verb_form} deleted with its files"
            out.line(
                f"the volume {one['Name']} on {one['Node']} ({format_byte_size(one['UsedBytes'])}) {fate}"
            )
    return answer


def _volumes_along(
    out: Output, answer: answers.DeleteResponse | answers.PruneResponse, verb_form: str
) -> None:
    for name in answer.get("Volumes", ()):
        out.line(f"the unnamed volume {name} {verb_form} deleted with its files")


@verb(
    "prune",
    help="Delete all your ended deployments (--all), or those that ended before a time (--before). "
    "Unnamed volumes go with the last deployment of their name.",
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
@click.option("--dry-run", is_flag=True, help="Only list what would be deleted.")
@says(
    "/dms/node/deployment/prune", Before="before", All="everything", AllOwners="all_owners", DryRun="dry_run"
)
def prune(out: Output, answer: answers.PruneResponse, dry_run: bool) -> None:
    for key in answer["Deployments"]:
        out.line(f"{key}  {answer.get('Names', {}).get(key, '')}".rstrip())
    out.line(f"{answer['Total']} deployments {'would be' if dry_run else 'are'} deleted")
    _volumes_along(out, answer, "would be" if dry_run else "is")


@verb(
    "restart",
    help="Restart all services of a deployment in the order of depends_on, or some. Ended ones start again.",
)
@deployment_and_services
@click.option("--wait", is_flag=True, help="Wait until all its services are up, or it has ended.")
@_timeout
def restart(session: Session, words: tuple[str, ...], wait: bool, timeout: float) -> None:
    deployment, services = meant_with_services(session, words)
    _await_asked_stop(session, deployment, timeout)
    names = copies_of(session, deployment, services)
    payload: dict[str, object] = {"ID": deployment}
    if len(names) > 1:
        payload["AllocationNames"] = names
    elif names or _has_one(session, deployment):
        payload["AllocationName"] = "".join(names)
    else:
        payload["All"] = True
    told = events_so_far(session, session.deployment(deployment)["id"]) if wait else 0
    answer = session.call("/dms/node/allocation/restart", payload)
    said = [
        f"{_service(session, deployment, name)} {_asked(answer, 'restart')}"
        for name in answer.get("Restarted") or [answer["AllocationID"]]
    ]
    _tell_unchanged_files(session, deployment)
    if wait:
        tell_end(session, answer["AllocationID"].partition("_")[0], timeout, {}, told)
    else:
        session.show(answer, "\n".join(said))


def _tell_unchanged_files(session: Session, deployment: str) -> None:
    """Say that a restart brings no edits. With Compose it does, because the files are mounted from the folder."""
    with unless_lacking():
        specs = session.deployment(deployment)["ensemble"]["V1"]["allocations"].values()
        if any(spec["execution"].get("params", {}).get("files") for spec in specs):
            verb_name = "apply" if session.project is None else "compose up -d"
            session.output.log(
                f"mounted files stay as they were deployed; {DMS} {verb_name} brings your edits"
            )


def _has_one(session: Session, deployment: str) -> bool:
    """Return whether a deployment has one allocation, which sites of earlier releases can restart, too."""
    with unless_lacking():
        return len(instances(session, session.deployment(deployment)["id"])) == 1
    return False


def _service(session: Session, deployment: str, allocation: str) -> str:
    """Return `SERVICE of DEPLOYMENT` for the id of an allocation, or for `node.allocation`."""
    return f"{allocation.partition('.')[2] or allocation} of {called(session, deployment)}"


def _asked(answer: answers.AllocationControlResponse, action: str) -> str:
    """Say what becomes of an allocation. Its site or node may get the wish only later."""
    if names := answer.get("Unreached"):
        return f"will {action} once {', '.join(names)} answers again"
    return ACTIONS[action].done


@verb("stop", help="Stop a deployment, or some of its services; `start` starts it again.")
@deployment_and_services
@_wait
@_timeout
@grace_option
def stop(session: Session, words: tuple[str, ...], wait: bool, timeout: float, grace: float | None) -> None:
    """Invoke /dms/node/deployment/shutdown, or /dms/node/allocation/stop for each allocation."""
    deployment, services = meant_with_services(session, words)
    wait |= grace is not None  # as in Docker, whose option this is
    if not services:
        _stop(session, deployment, wait, timeout, grace)
        return
    stopped = _stop_each(session, deployment, copies_of(session, deployment, services), grace)
    keys, began = [one["AllocationID"] for one in stopped], time.monotonic()
    first, more = stopped[0], {"AllocationIDs": keys} if len(keys) > 1 else {}
    for key in keys if wait else ():
        while (status := session.get(f"/allocations/{key}/")["status"]) in UNENDED:
            if time.monotonic() > began + timeout:
                session.show({**first, **more}, lambda out: None)
                session.output.log(
                    f"still {get_state_label(status).lower()} after {timeout:g} s; "
                    f"{_service(session, deployment, key)} {_asked(first, 'stop')}"
                )
                session.exit(EXIT_TIMED_OUT)
            rest(began)
        first.pop("Unreached", None)
    fates = {one["AllocationID"]: "has ended" if wait else _asked(one, "stop") for one in stopped}
    said = [f"{_service(session, deployment, key)} {fate}" for key, fate in fates.items()]
    session.show({**first, **more}, "\n".join(said))


def _stop_each(
    session: Session, deployment: str, names: list[str], grace: float | None
) -> list[answers.AllocationControlResponse]:
    """Stop those of the allocations that run. Raises Refusal if none does."""
    stopped = []
    for name in names:
        try:
            stopped.append(
                session.call(
                    "/dms/node/allocation/stop", {"ID": deployment, "AllocationName": name, **_graced(grace)}
                )
            )
        except Refusal as refusal:
            if refusal.code != "allocation_not_running" or (name == names[-1] and not stopped):
                raise
    return stopped


@verb("start", help="Start a stopped or failed deployment again, or only some of its services.")
@deployment_and_services
@click.option("--wait", is_flag=True, help="Wait until all its services are up, or it has ended.")
@_timeout
@agreed
def start(session: Session, words: tuple[str, ...], wait: bool, timeout: float, yes: bool) -> None:
    try:
        deployment, services = meant_with_services(session, words)
    except click.UsageError:
        raise click.UsageError(f"name the deployment to start; {DMS} up starts the site") from None
    _await_asked_stop(session, deployment, timeout)
    payload = {"ID": deployment, "AllocationNames": copies_of(session, deployment, services)}
    answer = call_agreed(session, "/dms/node/deployment/start", payload, yes=yes)
    name, started = called(session, deployment), ", ".join(key.split(".", 1)[-1] for key in answer["Started"])
    said = f"starting {started} of {name}" if started else f"{name}: nothing of it has ended"
    if silent := answer.get("Unreached"):
        said += f", once {', '.join(silent)} answers again"
    if not wait:
        session.show(answer, said)
        return
    session.output.log(said)
    # The steps of its earlier life are not those of this start.
    tell_end(session, answer["ID"], timeout, {}, events_so_far(session, answer["ID"]))
