"""`secret`: stores values that containers get at their start, lists their names and users, and deletes them."""

from __future__ import annotations

import base64
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any, BinaryIO

import click

from capabilities.config.numbers import NUMBERS
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from dmsweb.cli.common import answers
from dmsweb.cli.common.output import Output, moment
from dmsweb.cli.common.session import Session, verb, verbs
from dmsweb.cli.common.simple import Cells, lists

secret = verbs("secret", help="Set, list or delete secrets, which containers get when they start.")
team_option = click.option("--team", default="", metavar="ORG/TEAM", help="The secret belongs to this team.")


def users(listed: Sequence[answers.SecretUser]) -> str:
    """Return the names of a secret's users with the beginnings of their ids."""
    return ", ".join(f"{_kind(one)}{one['Name']} ({one['ID'][:8]})" for one in listed)


def _kind(user: answers.SecretUser) -> str:
    """Return the words before the name of a user that is no deployment. Earlier releases name only deployments."""
    return "" if user.get("Kind", "deployment") == "deployment" else f"the {user['Kind']} "


@verb(
    "set",
    help="Store a secret. The value comes from standard input, from a prompt that does not show it, or from --file.",
    group=secret,
)
@click.argument("name")
@click.option("--file", "file", default="", metavar="FILE", help="Take every byte of this file as the value.")
@click.option("--restart", is_flag=True, help="Restart the running allocations that use it.")
@team_option
def put(session: Session, name: str, file: str, restart: bool, team: str) -> None:
    value = _from_file(file) if file else _from_input(name)
    payload: dict[str, Any] = {"Name": name} | ({"Team": team} if team else {})
    try:
        payload["Secret"] = value.decode()
    except UnicodeDecodeError:
        payload["SecretBase64"] = base64.b64encode(value).decode()
    if "\0" in payload.get("Secret", ""):
        payload["SecretBase64"] = base64.b64encode(payload.pop("Secret").encode()).decode()
    answer = session.call("/dms/node/deployment/secret/set", payload | ({"Restart": True} if restart else {}))

    def people(out: Output) -> None:
        out.line(f"{answer['Name']} is {'stored' if answer['New'] else 'changed'}")
        for one in answer["Restarted"]:
            out.line(f"restarting {one}")
        for one in answer["NotRestarted"]:
            out.line(f"not restarted: {one}")
        deployments = [one for one in answer["UsedBy"] if not _kind(one)]
        if deployments and not restart and not answer["New"]:
            out.line(f"used by {users(deployments)}; they get the new value when they restart")
            out.line(f"{DMS} secret set {name} --restart sets a value and restarts them")

    session.show(answer, people)


def _from_file(file: str) -> bytes:
    try:
        with Path(file).open("rb") as stream:
            return _limited(stream)
    except OSError as fault:
        raise Refusal("file_unreadable", f"{file}: {fault.strerror or fault}") from None


def _from_input(name: str) -> bytes:
    """Return the value from a prompt or standard input. The line break behind a single line does not belong to it."""
    if sys.stdin.isatty():
        text: str = click.prompt(f"Value of {name}", hide_input=True, err=True)
        return text.encode()
    value = _limited(sys.stdin.buffer)
    single = value.removesuffix(b"\n").removesuffix(b"\r")
    return value if b"\n" in single else single


def _limited(stream: BinaryIO) -> bytes:
    value = stream.read(NUMBERS.secret_max_bytes + 1)
    if len(value) > NUMBERS.secret_max_bytes:
        raise Refusal(
            "invalid_request",
            f"a secret has at most {NUMBERS.secret_max_bytes} bytes, and this one has more",
            hint="put a large file into a volume",
        )
    return value


@verb(
    "list",
    help="List secrets with their owners, their last change, and what uses them.",
    group=secret,
)
@lists(
    "/dms/node/deployment/secret/list",
    "Secrets",
    empty=f"no secrets; {DMS} secret set NAME stores one",
    paged=True,
)
def listing(item: answers.SecretItem) -> Cells:
    return {"secret": item["Name"], **cells_of(item)}


def cells_of(item: answers.SecretItem) -> Cells:
    """Return the cells that follow the name of a secret or a login."""
    owner, used_by = item["Team"] or item["OwnerName"], users(item["UsedBy"]) or "-"
    return {"owner": owner, "changed": moment(item["ChangedAt"]), "used by": used_by}


@verb("delete", help="Delete a secret; refused while a deployment, schedule or array uses it.", group=secret)
@click.argument("name")
@click.option("--force", is_flag=True, help="Delete it nevertheless. What uses it cannot start again.")
@team_option
def delete(session: Session, name: str, force: bool, team: str) -> None:
    payload = {"Name": name} | ({"Team": team} if team else {}) | ({"Force": True} if force else {})
    answer = session.call("/dms/node/deployment/secret/delete", payload)

    def people(out: Output) -> None:
        out.line(f"{answer['Name']} is deleted")
        if answer["UsedBy"]:
            out.line(f"{users(answer['UsedBy'])} cannot start again without it")

    session.show(answer, people)
