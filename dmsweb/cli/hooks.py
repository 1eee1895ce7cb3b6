"""`hook`: the secret address that applies a deployment again."""

import click

from capabilities.rules.product import DMS
from dmsweb.cli.common.output import Output, build_table, format_timestamp
from dmsweb.cli.common.session import Session, cli_command, create_command_group
from dmsweb.cli.deployments.project import deployment_argument, resolve_deployment_name
from dmsweb.client import answers
from node.pages.rules.states import get_state_label

hook = create_command_group(
    "hook", help="Apply a deployment again when GitHub, GitLab or curl calls a secret address."
)
pull_option = click.option(
    "--pull/--no-pull",
    default=None,
    help="Whether each call checks registries for moved tags; on by default for a new hook.",
)
workflow_option = click.option(
    "--workflow",
    metavar="NAME",
    help="Apply only when this workflow succeeds, and not on a push; '' removes the filter.",
)


@cli_command("new", help="Print the address of a new hook, which acts with your rights.", group=hook)
@deployment_argument
@pull_option
@workflow_option
def new(session: Session, deployment: str, pull: bool | None, workflow: str | None) -> None:
    """Invoke /dms/node/deployment/update/hook/new."""
    _create_or_renew_hook(session, "new", deployment, pull, workflow)


@cli_command("renew", help="Print a new address for the hook. The old one stops working.", group=hook)
@deployment_argument
@pull_option
@workflow_option
def renew(session: Session, deployment: str, pull: bool | None, workflow: str | None) -> None:
    """Invoke /dms/node/deployment/update/hook/renew."""
    _create_or_renew_hook(session, "renew", deployment, pull, workflow)


def _create_or_renew_hook(
    session: Session, action: str, deployment: str, pull: bool | None, workflow: str | None
) -> None:
    """Print only the address to stdout, so that a script can take it."""
    request = {"ID": resolve_deployment_name(session, deployment), "Pull": pull} | (
        {} if workflow is None else {"Workflow": workflow}
    )
    response: answers.HookAddress = session.call(f"/dms/node/deployment/update/hook/{action}", request)
    site = response["Site"] or session.client.web_url.rstrip("/")
    address = site + response["Path"]

    def render(out: Output) -> None:
        out.print_line(address)
        if not site:
            out.log("This is only the path. Ask the site's owner for a web address to put before it.")
        out.log("It is not shown again. Give it to GitHub or GitLab as a webhook, or: curl -fX POST ADDRESS")
        for line in _describe_hook(response):
            out.log(line)

    session.show(response | {"Address": address}, render)


@cli_command("show", help="Show what the hook follows, and its latest calls.", group=hook)
@deployment_argument
@click.option(
    "--limit", type=click.IntRange(min=1), default=20, help="Number of calls to show, the newest first."
)
def show(session: Session, deployment: str, limit: int) -> None:
    response = session.call(
        "/dms/node/deployment/update/hook/info", {"ID": resolve_deployment_name(session, deployment)}
    )

    def render(out: Output) -> None:
        if not response.get("Hook"):
            out.print_line(
                f"{response['Name']} has no hook; {DMS} deployments hook new {response['ID'][:8]} creates one"
            )
            return
        out.print_line("\n".join(_describe_hook(response)))
        rows = [_build_call_row(call) for call in response["Hook"]["Calls"][:limit]]
        out.print_table(
            build_table(["when", "event", "state", "version", "reason"], rows), "Nobody has called it yet."
        )

    session.show(response, render)


@cli_command("remove", help="Remove the hook and its calls.", group=hook)
@deployment_argument
def remove(session: Session, deployment: str) -> None:
    response = session.call(
        "/dms/node/deployment/update/hook/remove", {"ID": resolve_deployment_name(session, deployment)}
    )
    session.show(response, f"the hook of {response['Name']} is removed")


def _describe_hook(response: answers.HookInfo) -> list[str]:
    details = response["Hook"]
    until = f" until {format_timestamp(details['ExpiresAt'])} UTC" if details.get("ExpiresAt") else ""
    lines = [f"A call applies {response['Name']} again, with the rights of {details['Maker']}{until}."]
    lines += [f"It fetches {repository}" for repository in response["Repositories"]] or [
        "No files come from Git."
    ]
    lines.append("It takes the images whose tags have moved." if details["Pull"] else "It asks no registry.")
    if workflow := details.get("Workflow"):
        lines.append(f"It waits for the workflow {workflow}.")
    return [*lines, f"It does not work now: {details['Void']}."] if details["Void"] else lines


def _build_call_row(call: answers.HookCallEntry) -> list[str]:
    version = str(call.get("Version") or "")
    return [
        format_timestamp(call["At"]),
        call["Event"],
        get_state_label(call["State"]),
        version,
        call["Reason"],
    ]
