"""`secrets`: stores values that containers get at their start, lists their names and users, and deletes them."""

import base64
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any, BinaryIO

import click

from capabilities.config.numbers import NUMBERS
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from dmsweb.cli.common.behavior_commands import Cells, call_and_print_table
from dmsweb.cli.common.output import Output, format_timestamp
from dmsweb.cli.common.session import Session, cli_command, create_command_group
from dmsweb.client import answers

secret = create_command_group(
    "secrets", help="Set, list or delete secrets, which containers get when they start."
)
team_option = click.option("--team", default="", metavar="ORG/TEAM", help="The secret belongs to this team.")


def format_secret_users(users: Sequence[answers.SecretUser]) -> str:
    """Return the names of a secret's users with the beginnings of their ids."""
    return ", ".join(f"{_format_user_prefix(user)}{user['Name']} ({user['ID'][:8]})" for user in users)


def _format_user_prefix(user: answers.SecretUser) -> str:
    """Return the words before the name of a user that is no unfinished deployment."""
    if user.get("Stopped"):
        return "the stopped deployment "
    return "" if user.get("Kind", "deployment") == "deployment" else f"the {user['Kind']} "


@cli_command(
    "set",
    help="Store a secret. The value comes from standard input, from a prompt that does not show it, or from --file.",
    group=secret,
)
@click.argument("name")
@click.option("--file", "file", default="", metavar="FILE", help="Take every byte of this file as the value.")
@click.option("--restart", is_flag=True, help="Restart the running allocations that use it.")
@team_option
def put(session: Session, name: str, file: str, restart: bool, team: str) -> None:
    value = _read_from_file(file) if file else _read_from_input(name)
    payload: dict[str, Any] = {"Name": name} | ({"Team": team} if team else {})
    try:
        payload["Secret"] = value.decode()
    except UnicodeDecodeError:
        payload["SecretBase64"] = base64.b64encode(value).decode()
    if "\0" in payload.get("Secret", ""):
        payload["SecretBase64"] = base64.b64encode(payload.pop("Secret").encode()).decode()
    response = session.call(
        "/dms/node/deployment/secret/set", payload | ({"Restart": True} if restart else {})
    )

    def render(out: Output) -> None:
        out.print_line(f"{response['Name']} is {'stored' if response['New'] else 'changed'}")
        for entry in response["Restarts"]:
            deployment, problem = entry["Name"], entry["Problem"]
            out.print_line(
                f"not restarted: {deployment}: {problem}" if problem else f"restarting {deployment}"
            )
        deployments = [user for user in response["UsedBy"] if not _format_user_prefix(user)]
        if deployments and not restart and not response["New"]:
            out.print_line(
                f"used by {format_secret_users(deployments)}; they get the new value when they restart"
            )
            out.print_line(f"{DMS} secrets set {name} --restart sets a value and restarts them")

    session.show(response, render)


def _read_from_file(file: str) -> bytes:
    try:
        with Path(file).open("rb") as stream:
            return _read_within_limit(stream)
    except OSError as error:
        raise Refusal("file_unreadable", f"{file}: {error.strerror or error}") from None


def _read_from_input(name: str) -> bytes:
    """Return the value from a prompt or standard input. The line break behind a single line does not belong to it."""
    if sys.stdin.isatty():
        text: str = click.prompt(f"Value of {name}", hide_input=True, err=True)
        return text.encode()
    value = _read_within_limit(sys.stdin.buffer)
    single = value.removesuffix(b"\n").removesuffix(b"\r")
    return value if b"\n" in single else single


def _read_within_limit(stream: BinaryIO) -> bytes:
    value = stream.read(NUMBERS.secret_max_bytes + 1)
    if len(value) > NUMBERS.secret_max_bytes:
        raise Refusal(
            "invalid_request",
            f"a secret has at most {NUMBERS.secret_max_bytes} bytes, and this one has more",
            hint="put a large file into a volume",
        )
    return value


@cli_command(
    "list",
    help="List secrets with their owners, their last change, and what uses them.",
    group=secret,
)
@call_and_print_table(
    "/dms/node/deployment/secret/list",
    "Secrets",
    empty=f"no secrets; {DMS} secrets set NAME stores one",
    paged=True,
)
def listing(item: answers.SecretItem) -> Cells:
    return {"secret": item["Name"], **build_secret_cells(item)}


def build_secret_cells(item: answers.SecretItem) -> Cells:
    """Return the cells that follow the name of a secret or a login."""
    owner, used_by = item["Team"] or item["OwnerName"], format_secret_users(item["UsedBy"]) or "-"
    return {"owner": owner, "changed": format_timestamp(item["ChangedAt"]), "used by": used_by}


@cli_command(
    "delete", help="Delete a secret; refused while a deployment, schedule or array uses it.", group=secret
)
@click.argument("name")
@click.option(
    "--force", is_flag=True, help="Delete it even if it is in use. Workloads that use it cannot start again."
)
@team_option
def delete(session: Session, name: str, force: bool, team: str) -> None:
    payload = {"Name": name} | ({"Team": team} if team else {}) | ({"Force": True} if force else {})
    response = session.call("/dms/node/deployment/secret/delete", payload)

    def render(out: Output) -> None:
        out.print_line(f"{response['Name']} is deleted")
        if response["UsedBy"]:
            out.print_line(f"{format_secret_users(response['UsedBy'])} cannot start again without it")

    session.show(response, render)
