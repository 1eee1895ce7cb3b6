"""`shutdown`, `cancel`, `stop`, `start`, `restart`, `delete` and `prune`: control deployments, delete ended ones."""

from __future__ import annotations

import time
from typing import Any

import click

from capabilities.rules.product import DMS
from dmsweb.cli.accounts.price import agreed, call_agreed
from dmsweb.cli.common.completion import deployment_names
from dmsweb.cli.common.options import Seconds
from dmsweb.cli.common.output import EXIT_TIMED_OUT, EXIT_UNKNOWN, Output
from dmsweb.cli.common.session import Session, verb
from dmsweb.cli.deployment.waiting import TERMINAL, rest, tell_end

UNENDED = frozenset({"pending", "running", "standby"})
_wait = click.option("--wait", is_flag=True, help="Wait until it has ended.")
_timeout = click.option(
    "--timeout", type=Seconds(0), default=120.0, help="With --wait: seconds to wait; then exit code 3."
)


@verb("shutdown", help="Stop a deployment; its logs and its timeline stay.")
@click.argument("deployment", shell_complete=deployment_names)
@_wait
@_timeout
def shutdown(session: Session, deployment: str, wait: bool, timeout: float) -> None:
    """Invoke /dms/node/deployment/shutdown."""
    _stop(session, deployment, wait, timeout)


@verb("cancel", help="End a deployment in any phase, whether it waits, starts or runs.")
@click.argument("deployment", shell_complete=deployment_names)
@_wait
@_timeout
def cancel(session: Session, deployment: str, wait: bool, timeout: float) -> None:
    """Invoke /dms/node/deployment/shutdown, which works in every phase."""
    _stop(session, deployment, wait, timeout)


def _stop(session: Session, deployment: str, wait: bool, timeout: float) -> None:
    answer = session.call("/dms/node/deployment/shutdown", {"ID": deployment})
    began = time.monotonic()
    limit = began + timeout
    while wait:
        found = session.call("/dms/node/deployment/status", {"ID": deployment})
        status = found["Status"]
        if status in TERMINAL:
            answer |= {name: found[name] for name in ("Outcome", "Unreached") if name in found}
            break
        if time.monotonic() > limit:
            session.show(answer, lambda out: None)
            session.output.log(
                f"still {status} after {timeout:g} s; the shutdown continues: {DMS} show {deployment}"
            )
            session.exit(EXIT_TIMED_OUT)
        rest(began)
    session.show(answer, lambda out: out.line(_ended_line(answer) if wait else "stopping"))
    if answer.get("Unreached"):
        session.exit(EXIT_UNKNOWN)


def _ended_line(answer: dict[str, Any]) -> str:
    if names := answer.get("Unreached"):
        return f"asked to stop, {', '.join(names)} not reached yet"
    words = {
        "completed": "the deployment completed before it was stopped",
        "failed": "the deployment failed; none of its allocations runs any more",
    }
    # Release 0.1 does not send the outcome.
    outcome = answer.get("Outcome") or "stopped"
    return words.get(outcome, outcome)


@verb(
    "delete",
    help="Delete a deployment that has ended, with its logs, timeline and kept containers. "
    "The last one of its name takes its unnamed volumes along.",
)
@click.argument("deployment", shell_complete=deployment_names)
def delete(session: Session, deployment: str) -> None:
    """Invoke /dms/node/deployment/delete."""
    answer = session.call("/dms/node/deployment/delete", {"ID": deployment})

    def people(out: Output) -> None:
        out.line(f"{answer['ID']} is deleted; a short record of each allocation stays")
        _volumes_along(out, answer, "is")

    session.show(answer, people)


def _volumes_along(out: Output, answer: dict[str, Any], verb_form: str) -> None:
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
def prune(session: Session, before: str, everything: bool, all_owners: bool, dry_run: bool) -> None:
    """Invoke /dms/node/deployment/prune."""
    payload = {"Before": before, "All": everything, "AllOwners": all_owners, "DryRun": dry_run}
    answer = session.call("/dms/node/deployment/prune", payload)

    def people(out: Output) -> None:
        for key in answer["Deployments"]:
            out.line(key)
        out.line(f"{answer['Total']} deployments {'would be' if dry_run else 'are'} deleted")
        _volumes_along(out, answer, "would be" if dry_run else "is")

    session.show(answer, people)


@verb("restart", help="Restart an allocation, or start it again if it has ended.")
@click.argument("deployment", shell_complete=deployment_names)
@click.argument("allocation", default="")
def restart(session: Session, deployment: str, allocation: str) -> None:
    """Invoke /dms/node/allocation/restart."""
    payload = {"ID": deployment, "AllocationName": allocation}
    answer = session.call("/dms/node/allocation/restart", payload)
    session.show(answer, lambda out: out.line(f"{answer['AllocationID']} {_asked(answer, 'restarted')}"))


def _asked(answer: dict[str, Any], done: str) -> str:
    """Say what becomes of an allocation. Its site or node may get the wish only later."""
    if names := answer.get("Unreached"):
        return f"is to be {done} once {', '.join(names)} answers again"
    return f"is being {done}"


@verb("stop", help="Stop a deployment, or one allocation of it; `start` starts it again.")
@click.argument("deployment", shell_complete=deployment_names)
@click.argument("allocation", default="")
@_wait
@_timeout
def stop(session: Session, deployment: str, allocation: str, wait: bool, timeout: float) -> None:
    """Invoke /dms/node/deployment/shutdown, or /dms/node/allocation/stop for one allocation."""
    if not allocation:
        _stop(session, deployment, wait, timeout)
        return
    payload = {"ID": deployment, "AllocationName": allocation}
    answer = session.call("/dms/node/allocation/stop", payload)
    key, began = answer["AllocationID"], time.monotonic()
    while wait and (status := session.get(f"/allocations/{key}/")["status"]) in UNENDED:
        if time.monotonic() > began + timeout:
            session.show(answer, lambda out: None)
            session.output.log(f"still {status} after {timeout:g} s; {key} {_asked(answer, 'stopped')}")
            session.exit(EXIT_TIMED_OUT)
        rest(began)
    if wait:
        answer.pop("Unreached", None)
    session.show(answer, lambda out: out.line(f"{key} {'has ended' if wait else _asked(answer, 'stopped')}"))


@verb("start", help="Start a stopped or failed deployment again, or only some of its allocations.")
@click.argument("deployment", default="", shell_complete=deployment_names)
@click.argument("allocations", nargs=-1)
@click.option("--wait", is_flag=True, help="Wait until all its services are up, or it has ended.")
@_timeout
@agreed
def start(
    session: Session, deployment: str, allocations: tuple[str, ...], wait: bool, timeout: float, yes: bool
) -> None:
    """Invoke /dms/node/deployment/start."""
    if not deployment:
        raise click.UsageError(f"name the deployment to start; {DMS} up starts the site")
    payload = {"ID": deployment, "AllocationNames": list(allocations)}
    answer = call_agreed(session, "/dms/node/deployment/start", payload, yes=yes)
    names = ", ".join(answer["Started"])
    if silent := answer.get("Unreached"):
        names += f", once {', '.join(silent)} answers again"
    if not wait:
        session.show(
            answer, lambda out: out.line(f"starting {names}" if names else "nothing of it has ended")
        )
        return
    session.output.log(f"starting {names}" if names else "nothing of it has ended")
    # The steps of its earlier life are not those of this start.
    told = session.get(f"/deployments/{answer['ID']}/events/", limit=1)["total"]
    tell_end(session, answer["ID"], timeout, {}, told)
