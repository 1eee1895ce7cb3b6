"""`people computers`: lists and revokes the computers that have joined an account with a link."""

import click

from capabilities.rules.product import DMS
from dmsweb.cli.common.behavior_commands import Cells, call_and_print, call_and_print_table
from dmsweb.cli.common.output import Output
from dmsweb.cli.common.session import Session, cli_command, create_command_group
from dmsweb.client import answers

computers = create_command_group(
    "computers", help="List and revoke the computers that have joined with a link."
)


@cli_command(
    "list", help="List your computers; with the right to manage people or lending, all.", group=computers
)
@call_and_print_table("/dms/computer/list", "Computers")
def listing(computer: answers.ComputerEntry) -> Cells:
    return {
        "id": str(computer["ID"]),
        "computer": computer["Name"],
        "account": computer["Account"] + (" (guest)" if computer["Guest"] else ""),
        "joined": computer["JoinedAt"][:10],
        "last seen (UTC)": (computer.get("LastSeenAt") or "")[:16].replace("T", " "),
    }


@cli_command("revoke", help="Shut a computer out at once. The account and its work stay.", group=computers)
@click.argument("number", type=int, metavar="ID")
@call_and_print("/dms/computer/revoke", ID="number")
def revoke(answer: answers.ComputerRevokeResponse) -> str:
    return "\n".join(f"revoked {name}" for name in answer["Revoked"])


def invite_own_computer(session: Session, days: float) -> None:
    """Print a link that adds a computer to the caller's account."""
    response = session.call("/dms/computer/invite", {"Days": days})

    def print_link(out: Output) -> None:
        out.print_line(response["Link"])
        out.log(
            f"\nThe link adds one computer to the account {response['Account']}, until {response['ExpiresAt'][:16]}. "
            "Whoever has it can act as you. On that computer, run:"
        )
        out.log(f"  {DMS} machines join LINK")
        for text in response["Warnings"]:
            out.log(f"note: {text}")

    session.show(response, print_link)
