"""`history`, `rollback` and `promote`, and the part of `cancel` that goes back."""

from __future__ import annotations

import time

import click

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from dmsweb.cli.change.differences import difference_lines
from dmsweb.cli.change.following import (
    How,
    carry_out,
    change_options,
    follow,
    tell_plan,
    timeout_option,
    wait_option,
)
from dmsweb.cli.common import answers
from dmsweb.cli.common.output import EXIT_TIMED_OUT, Output, moment, table
from dmsweb.cli.common.session import Session, verb
from dmsweb.cli.deployment.project import called, deployment_argument, meant
from dmsweb.cli.deployment.waiting import events_so_far, rest
from node.pages.rules.states import get_state_label


@verb(
    "history",
    help="List the versions of a deployment. With one VERSION, show what it has changed; with two, their difference.",
)
@deployment_argument
@click.argument("versions", nargs=-1, type=click.IntRange(min=1), metavar="[VERSION [VERSION]]")
@click.option("--limit", type=click.IntRange(1, 1000), default=20, help="So many versions, the newest first.")
@click.option("--offset", type=click.IntRange(min=0), default=0, help="Leave out so many of the newest.")
def history(session: Session, deployment: str, versions: tuple[int, ...], limit: int, offset: int) -> None:
    """Invoke /dms/node/deployment/info/history, or /dms/node/deployment/info/difference."""
    if len(versions) > 2:
        raise click.UsageError("give one version or two")
    key = meant(session, deployment)
    if versions:
        asked = {"ID": key, "From": versions[0] if len(versions) == 2 else None, "To": versions[-1]}
        found = session.call("/dms/node/deployment/info/difference", asked)
        title = f"from version {found['From']} to" if "From" in found else "the first is"
        lines = [f"{title} version {found['To']}", *difference_lines(found["Difference"])]
        session.show(found, "\n".join(lines))
        return
    answer = session.call("/dms/node/deployment/info/history", {"ID": key, "Limit": limit, "Offset": offset})

    def people(out: Output) -> None:
        out.table(table(["version", "state", "when", "who", "note"], list(map(_row, answer["Versions"]))))
        if (more := answer["Total"] - offset - limit) > 0:
            out.line(f"{more} more: --offset {offset + limit}")

    session.show(answer, people)


def _row(entry: answers.Entry) -> list[str]:
    unwell = entry["state"] in ("failed", "cancelled", "paused")
    note = "; ".join(filter(None, (entry["note"], entry["update"]["reason"] if unwell else "")))
    state = get_state_label(entry["state"])
    return [str(entry["number"]), state, moment(entry["created_at"]), entry["author_name"], note]


@verb("rollback", help="Go back to an earlier version. What was written to volumes stays as it is.")
@deployment_argument
@click.option(
    "--to",
    type=click.IntRange(min=1),
    default=None,
    metavar="VERSION",
    help="Default: the last version that was up before.",
)
@click.option(
    "--keep-copies", is_flag=True, help="Keep the numbers of copies, and go back beyond each `scale`."
)
@click.option("--skip-tasks", is_flag=True, help="Run no completed task again, such as an older migration.")
@change_options
def rollback(
    session: Session, deployment: str, to: int | None, keep_copies: bool, skip_tasks: bool, how: How
) -> None:
    """Invoke /dms/node/deployment/update/plan, and then /dms/node/deployment/update/rollback."""
    kept = {name: True for name, given in (("KeepCopies", keep_copies), ("SkipTasks", skip_tasks)) if given}
    asked = {"ID": meant(session, deployment), "To": to, **kept}
    plan = session.call("/dms/node/deployment/update/plan", asked)
    tell_plan(session, plan, how)
    asked = {"ID": plan["ID"], "To": plan["To"], **kept}
    carry_out(session, "/dms/node/deployment/update/rollback", asked, plan, how)


@verb("promote", help="Let an update go on beyond its canaries.")
@deployment_argument
@wait_option
@timeout_option
def promote(session: Session, deployment: str, wait: bool, timeout: float) -> None:
    key = meant(session, deployment)
    told = events_so_far(session, session.deployment(key)["id"]) if wait else 0
    answer = session.call("/dms/node/deployment/update/promote", {"ID": key})
    result = {"id": answer["ID"], "version": answer["Version"], "changed": True}
    if wait:
        follow(session, result, timeout, told)
    else:
        said = f"the update of {called(session, key)} to version {answer['Version']} goes on"
        session.show(result, said)


def update_cancelled(session: Session, deployment: str, wait: bool, timeout: float) -> bool:
    """Cancel the update of a deployment; return False if none is under way."""
    try:
        document = session.deployment(deployment)
    except Refusal as refusal:
        if refusal.status != 403:
            raise
        return False  # some tokens may only shut down
    # Releases before 0.3 have no updates.
    if not document.get("update"):
        return False
    key, began = document["id"], time.monotonic()
    answer = session.call("/dms/node/deployment/update/cancel", {"ID": key})
    while wait and document["update"] and time.monotonic() < began + timeout:
        rest(began)
        document = session.deployment(key)
    words = f"{'going back to' if document['update'] else 'back at'} version {answer['Version']}"
    session.show(answer, f"{words}; {document['name']} keeps running until {DMS} stop {key[:8]}")
    if wait and document["update"]:
        session.exit(EXIT_TIMED_OUT)
    return True
