"""`history`, `rollback` and `promote`, and the part of `cancel` that goes back."""

import click

from capabilities.rules.product import DMS
from dmsweb.cli.common.output import EXIT_TIMED_OUT, Output, build_table, format_timestamp
from dmsweb.cli.common.session import Session, cli_command
from dmsweb.cli.deployments.project import deployment_argument, fetch_display_name, resolve_deployment_name
from dmsweb.cli.deployments.waiting import fetch_event_count
from dmsweb.cli.updates.differences import format_difference_lines
from dmsweb.cli.updates.updates import (
    ChangeOptions,
    change_options,
    follow_update,
    print_change_plan,
    submit_change,
    timeout_option,
    wait_option,
)
from dmsweb.client import answers
from dmsweb.client.waiting import watch_deployment
from node.pages.rules.states import get_state_label


@cli_command(
    "history",
    help="List the versions of a deployment. With one VERSION, show what it has changed; with two, their difference.",
)
@deployment_argument
@click.argument("versions", nargs=-1, type=click.IntRange(min=1), metavar="[VERSION [VERSION]]")
@click.option(
    "--limit", type=click.IntRange(1, 1000), default=20, help="Number of versions to show, the newest first."
)
@click.option("--offset", type=click.IntRange(min=0), default=0, help="Number of newest versions to skip.")
def history(session: Session, deployment: str, versions: tuple[int, ...], limit: int, offset: int) -> None:
    """Invoke /dms/node/deployment/info/history, or /dms/node/deployment/info/difference."""
    if len(versions) > 2:
        raise click.UsageError("give one version or two")
    key = resolve_deployment_name(session, deployment)
    if versions:
        request = {"ID": key, "From": versions[0] if len(versions) == 2 else None, "To": versions[-1]}
        difference = session.call("/dms/node/deployment/info/difference", request)
        title = f"from version {difference['From']} to" if "From" in difference else "the first is"
        lines = [f"{title} version {difference['To']}", *format_difference_lines(difference["Difference"])]
        session.show(difference, "\n".join(lines))
        return
    response = session.call(
        "/dms/node/deployment/info/history", {"ID": key, "Limit": limit, "Offset": offset}
    )

    def render(out: Output) -> None:
        out.print_table(
            build_table(
                ["version", "state", "when", "who", "note"],
                list(map(_build_version_row, response["Versions"])),
            )
        )
        if (more := response["Total"] - offset - limit) > 0:
            out.print_line(f"{more} more: --offset {offset + limit}")

    session.show(response, render)


def _build_version_row(entry: answers.Entry) -> list[str]:
    has_reason = entry["state"] in ("failed", "cancelled", "paused")
    note = "; ".join(filter(None, (entry["note"], entry["update"]["reason"] if has_reason else "")))
    state = get_state_label(entry["state"])
    return [str(entry["number"]), state, format_timestamp(entry["created_at"]), entry["author_name"], note]


@cli_command("rollback", help="Roll back to an earlier version. The data in volumes is not rolled back.")
@deployment_argument
@click.option(
    "--to",
    type=click.IntRange(min=1),
    default=None,
    metavar="VERSION",
    help="Default: the last version that was up before.",
)
@click.option(
    "--keep-copies",
    is_flag=True,
    help="Keep the current numbers of replicas, and skip versions that only changed those numbers.",
)
@click.option(
    "--skip-tasks", is_flag=True, help="Do not run completed tasks again, such as an older migration."
)
@change_options
def rollback(
    session: Session, deployment: str, to: int | None, keep_copies: bool, skip_tasks: bool, how: ChangeOptions
) -> None:
    """Invoke /dms/node/deployment/update/plan, and then /dms/node/deployment/update/rollback."""
    flags = {
        name: True for name, enabled in (("KeepCopies", keep_copies), ("SkipTasks", skip_tasks)) if enabled
    }
    request = {"ID": resolve_deployment_name(session, deployment), "To": to, **flags}
    plan = session.call("/dms/node/deployment/update/plan", request)
    print_change_plan(session, plan, how)
    request = {"ID": plan["ID"], "To": plan["To"], **flags}
    submit_change(session, "/dms/node/deployment/update/rollback", request, plan, how)


@cli_command("promote", help="Continue a rolling update that has paused after its canaries.")
@deployment_argument
@wait_option
@timeout_option
def promote(session: Session, deployment: str, wait: bool, timeout: float) -> None:
    key = resolve_deployment_name(session, deployment)
    event_offset = fetch_event_count(session, session.deployment(key)["id"]) if wait else 0
    response = session.call("/dms/node/deployment/update/promote", {"ID": key})
    result = {"id": response["ID"], "version": response["Version"], "changed": True}
    if wait:
        follow_update(session, result, timeout, event_offset)
    else:
        message = f"the update of {fetch_display_name(session, key)} to version {response['Version']} goes on"
        session.show(result, message)


def cancel_update(session: Session, document: answers.DeploymentDetail, wait: bool, timeout: float) -> None:
    """Cancel the update of a deployment."""
    key = document["id"]
    response = session.call("/dms/node/deployment/update/cancel", {"ID": key})
    if wait:
        for document in watch_deployment(session, key, timeout):
            if not document["update"]:
                break
    message = f"{'going back to' if document['update'] else 'back at'} version {response['Version']}"
    session.show(response, f"{message}; {document['name']} keeps running until {DMS} stop {key[:8]}")
    if wait and document["update"]:
        session.exit(EXIT_TIMED_OUT)
