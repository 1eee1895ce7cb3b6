"""`key ledger-alias`: names for the accounts of a hardware wallet."""

import click

from capabilities.key.rules import wallet_accounts
from dmsweb.cli.common.output import build_table
from dmsweb.cli.common.session import Session, cli_command, create_command_group
from dmsweb.cli.permissions.key import key

alias = create_command_group("ledger-alias", help="Name the accounts of a hardware wallet: ledger:ALIAS.")
key.add_command(alias)


@cli_command(
    "set",
    help="Let ledger:ALIAS mean account ACCOUNT (0, 1, ...) of the wallet.",
    group=alias,
    context_settings={"ignore_unknown_options": True},
)
@click.argument("name", metavar="ALIAS")
@click.argument("account", type=int)
def set_(session: Session, name: str, account: int) -> None:
    """Write the alias. The previous file is kept beside the new one."""
    session.home.create()
    before = wallet_accounts.set_wallet_alias(session.home.path(wallet_accounts.ALIASES_FILE), name, account)
    document = {"alias": name, "account": account, "context": f"ledger:{account}", "before": before}
    was = "" if before in (None, account) else f" (it was account {before})"
    session.show(document, f"ledger:{name} is account {account}{was}")


@cli_command("list", help="List the aliases.", group=alias)
def listing(session: Session) -> None:
    aliases = sorted(
        wallet_accounts.read_wallet_aliases(session.home.path(wallet_accounts.ALIASES_FILE)).items()
    )
    document = {
        "items": [{"alias": name, "account": index} for name, index in aliases],
        "total": len(aliases),
    }
    rows = [[name, str(index)] for name, index in aliases]
    session.show(document, lambda out: out.print_table(build_table(["alias", "account"], rows)))


@cli_command("remove", help="Remove an alias; the account and its context stay.", group=alias)
@click.argument("name", metavar="ALIAS")
def remove(session: Session, name: str) -> None:
    """Remove the alias from the file. The previous file is kept beside the new one."""
    index = wallet_accounts.remove_wallet_alias(session.home.path(wallet_accounts.ALIASES_FILE), name)
    document = {"alias": name, "account": index, "removed": True}
    session.show(document, f"removed ledger:{name}, which was account {index}")
