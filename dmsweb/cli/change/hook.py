"""`hook`: the secret address that applies a deployment again."""

from __future__ import annotations

import click

from capabilities.rules.product import DMS
from dmsweb.cli.common import answers
from dmsweb.cli.common.output import Output, moment, table
from dmsweb.cli.common.session import Session, verb, verbs
from dmsweb.cli.deployment.project import deployment_argument, meant
from node.pages.rules.states import get_state_label

hook = verbs("hook", help="Apply a deployment again when GitHub, GitLab or curl calls a secret address.")
pull_option = click.option(
    "--pull/--no-pull", default=None, help="Ask registries whether tags have moved; a new hook does."
)
workflow_option = click.option(
    "--workflow",
    metavar="NAME",
    help="Only the success of this workflow counts, and no push; '' undoes that.",
)


@verb("new", help="Print the address of a new hook, which acts with your rights.", group=hook)
@deployment_argument
@pull_option
@workflow_option
def new(session: Session, deployment: str, pull: bool | None, workflow: str | None) -> None:
    """Invoke /dms/node/deployment/update/hook/new."""
    _set(session, "new", deployment, pull, workflow)


@verb("renew", help="Print a new address for the hook. The old one stops working.", group=hook)
@deployment_argument
@pull_option
@workflow_option
def renew(session: Session, deployment: str, pull: bool | None, workflow: str | None) -> None:
    """Invoke /dms/node/deployment/update/hook/renew."""
    _set(session, "renew", deployment, pull, workflow)


def _set(session: Session, how: str, deployment: str, pull: bool | None, workflow: str | None) -> None:
    """Print only the address to stdout, so that a script can take it."""
    asked = {"ID": meant(session, deployment), "Pull": pull} | (
        {} if workflow is None else {"Workflow": workflow}
    )
    answer: answers.HookAddress = session.call(f"/dms/node/deployment/update/hook/{how}", asked)
    address = (answer["Site"] or session.client.url.rstrip("/")) + answer["Path"]

    def people(out: Output) -> None:
        out.line(address)
        out.log("It is not shown again. Give it to GitHub or GitLab as a webhook, or: curl -fX POST ADDRESS")
        for line in _facts(answer):
            out.log(line)

    session.show(answer | {"Address": address}, people)


@verb("show", help="Show what the hook follows, and its latest calls.", group=hook)
@deployment_argument
@click.option("--limit", type=click.IntRange(min=1), default=20, help="So many calls, the newest first.")
def show(session: Session, deployment: str, limit: int) -> None:
    answer = session.call("/dms/node/deployment/update/hook/info", {"ID": meant(session, deployment)})

    def people(out: Output) -> None:
        if not answer.get("Hook"):
            out.line(f"{answer['Name']} has no hook; {DMS} hook new {answer['ID'][:8]} creates one")
            return
        out.line("\n".join(_facts(answer)))
        rows = [_row(call) for call in answer["Hook"]["Calls"][:limit]]
        out.table(table(["when", "event", "state", "version", "reason"], rows), "Nobody has called it yet.")

    session.show(answer, people)


@verb("remove", help="Remove the hook and its calls.", group=hook)
@deployment_argument
def remove(session: Session, deployment: str) -> None:
    answer = session.call("/dms/node/deployment/update/hook/remove", {"ID": meant(session, deployment)})
    session.show(answer, f"the hook of {answer['Name']} is removed")


def _facts(answer: answers.HookInfo) -> list[str]:
    found = answer["Hook"]
    until = f" until {moment(found['ExpiresAt'])} UTC" if found.get("ExpiresAt") else ""
    lines = [f"A call applies {answer['Name']} again, with the rights of {found['Maker']}{until}."]
    lines += [f"It fetches {one}" for one in answer["Repositories"]] or ["No files come from Git."]
    lines.append("It takes the images whose tags have moved." if found["Pull"] else "It asks no registry.")
    if workflow := found.get("Workflow"):
        lines.append(f"It waits for the workflow {workflow}.")
    return [*lines, f"It does not work now: {found['Void']}."] if found["Void"] else lines


def _row(call: answers.HookCallEntry) -> list[str]:
    version = str(call.get("Version") or "")
    return [moment(call["At"]), call["Event"], get_state_label(call["State"]), version, call["Reason"]]
