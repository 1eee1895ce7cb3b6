"""The table of guest accounts, which `lending` and `machines peers list` print."""

from collections.abc import Sequence

from dmsweb.cli.common.output import Output, build_table, format_timestamp
from dmsweb.client import answers
from node.pages.rules.states import get_state_label


def print_guest_accounts(out: Output, accounts: Sequence[answers.GuestAccount]) -> None:
    """Print a row for each account; nothing if there is none."""
    rows = [
        [
            account["Name"],
            get_state_label(account["State"]),
            format_timestamp(account["Until"]),
            ", ".join(map(_describe_computer, account["Computers"])) or "none",
        ]
        for account in accounts
    ]
    if rows:
        out.print_table(build_table(["guest account", "state", "until", "computers"], rows))


def _describe_computer(computer: answers.GuestComputer) -> str:
    last_seen_at = computer.get("LastSeenAt")
    seen = f"last seen {format_timestamp(last_seen_at)}" if last_seen_at else "never seen"
    return f"{computer['Name']} ({seen})"
