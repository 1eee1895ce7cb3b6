"""`key`: the keys in a site's keystore and on hardware wallets. These verbs need no running site and no Django."""

import os
import sys
from contextlib import nullcontext
from pathlib import Path

import click

from capabilities.key.rules import agent, keystore, wallet_accounts
from capabilities.key.rules.did import encode_did_key
from capabilities.key.rules.keys import KeyType, PrivateKey, Signer
from capabilities.key.rules.wallet_accounts import is_ledger_context
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from dmsweb.cli.common.output import build_table
from dmsweb.cli.common.session import Session, cli_command, create_command_group
from dmsweb.launch.processes.members import is_site_running
lazy from capabilities.key.rules.hardware_wallet import LedgerKey, read_wallet_key

_MAX_KEY_BYTES = 16_384
# The name of the node's own key, which a running site keeps in memory.
NODE_KEY = "dms"

key: click.Group = create_command_group(
    "key", help="Manage keys in the keystore and on a hardware wallet; needs no running site."
)


@cli_command("new", help="Create a key and print its DID.", group=key)
@click.argument("name")
@click.option(
    "--type",
    "kind",
    type=click.Choice(["ed25519", "secp256k1"]),
    default="ed25519",
    show_default=True,
    help="Type of the key.",
)
@click.option("--force", "-f", is_flag=True, help="Replace a key of that name; the old one is lost.")
def new(session: Session, name: str, kind: str, force: bool) -> None:
    """Generate a key and encrypt it with the passphrase."""
    private_key = PrivateKey.generate(KeyType.Ed25519 if kind == "ed25519" else KeyType.Secp256k1)
    _store_key(session, name, private_key, force)


@cli_command(
    "did",
    help="Print the DID of a key. ledger, ledger:ACCOUNT and ledger:ALIAS mean keys on a hardware wallet.",
    group=key,
)
@click.argument("name")
def did(session: Session, name: str) -> None:
    if is_ledger_context(name):
        _print_wallet_did(session, name)
        return
    signer = load_keystore_signer(session, name)
    document = {"name": name, "did": encode_did_key(signer.public), "peer_id": signer.public.peer_id()}
    session.show(document, document["did"])


@cli_command("list", help="List the keys in the keystore.", group=key)
def listing(session: Session) -> None:
    """List the keystore files without unlocking any."""
    files = sorted(session.home.path("key").glob("*.json"))
    document = {"items": [{"name": file.stem, "file": str(file)} for file in files], "total": len(files)}
    session.show(
        document,
        lambda out: out.print_table(
            build_table(["name", "file"], [[file.stem, str(file)] for file in files])
        ),
    )


@cli_command(
    "import",
    help="Import a key from a keystore file, or from a file with hex digits (-: standard input).",
    group=key,
)
@click.argument("name")
@click.argument("file")
@click.option("--force", "-f", is_flag=True, help="Replace a key of that name; the old one is lost.")
def importing(session: Session, name: str, file: str, force: bool) -> None:
    """Read the key, encrypt it with this site's passphrase and print its DID.

    DMS_IMPORT_PASSPHRASE holds the passphrase of the imported keystore file; without it, the user is asked.
    """
    _store_key(session, name, _read_imported_key(file), force)


@cli_command("delete", help="Delete a key.", group=key)
@click.argument("name")
@click.option("--yes", "-y", is_flag=True, help="Delete without asking.")
def delete(session: Session, name: str, yes: bool) -> None:
    """Delete the keystore file if the passphrase opens it."""
    path = get_key_path(session, name)
    keystore.read_keystore(path)
    _require_key_not_in_use(session, name)
    if not yes:
        _confirm(f"delete the key {name}? It cannot be restored", "--yes")
    keystore.delete_keystore(path, session.home.get_passphrase())
    agent.lock_agent_keys(session.home.get_socket_path)
    session.show({"name": name, "deleted": True}, f"deleted {name}")


@cli_command(
    "lock", help="Make the running site forget the keys that it keeps unlocked for commands.", group=key
)
def lock(session: Session) -> None:
    """Lock all keys except the node's own. Each is unlocked again at its next use."""
    document = {"locked": agent.lock_agent_keys(session.home.get_socket_path)}
    message = "locked" if document["locked"] else "no running site keeps keys unlocked"
    session.show(document, message)


def _print_wallet_did(session: Session, name: str) -> None:
    wallet_key = load_hardware_wallet_key(session, name)
    wallet_did = encode_did_key(wallet_key.public)
    document = {"name": name, "did": wallet_did, "account": wallet_key.index, "address": wallet_key.address}
    session.show(document, wallet_did)


def get_key_path(session: Session, name: str) -> Path:
    """Return the keystore file of the key `name`. Raises Refusal if `name` is not valid."""
    keystore.validate_key_name(name)
    return session.home.path("key", f"{name}.json")


def load_keystore_signer(session: Session, name: str) -> Signer:
    """Return a signer for the key `name` of the keystore: the running site signs, or the key is unlocked here."""
    path, passphrase = get_key_path(session, name), session.home.get_passphrase()
    if name == keystore.USER and not path.exists():
        keystore.load_or_create_key(path, passphrase)
    return agent.open_agent_signer(session.home.get_socket_path, path, passphrase)


def _store_key(session: Session, name: str, secret: PrivateKey, force: bool) -> None:
    if is_ledger_context(name):
        raise Refusal(
            "hardware_key",
            f"hardware key: {name} means a key on the hardware wallet, which accepts no other keys",
            hint=f"choose another name; `{DMS} people key did ledger` shows the wallet's key",
        )
    path = get_key_path(session, name)
    _require_key_not_in_use(session, name)
    if path.exists() and not force:
        if not sys.stdin.isatty():
            raise Refusal(
                "key_exists",
                f"there is a key {name} already",
                hint="choose another name, or replace it with --force",
            )
        _confirm(f"replace the key {name}? The old one cannot be restored", "--force")
    session.home.create()
    replaced = path.exists()
    keystore.write_keystore(path, keystore.seal_key(name, secret, session.home.get_passphrase()))
    if replaced:
        agent.lock_agent_keys(session.home.get_socket_path)
    public = secret.public
    document = {"name": name, "did": encode_did_key(public), "peer_id": public.peer_id(), "file": str(path)}
    session.show(document, document["did"])


def _require_key_not_in_use(session: Session, name: str) -> None:
    """Refuse to delete or replace the key of a running site: its database and its peers know the node by this key."""
    if name == NODE_KEY and is_site_running(session.home):
        raise Refusal(
            "key_in_use", f"{name} is the key of the running site", hint=f"stop the site with {DMS} site down"
        )


def _confirm(question: str, option: str) -> None:
    if not sys.stdin.isatty():
        raise click.UsageError(f"{option} is needed because this input is not a terminal")
    click.confirm(question, abort=True, err=True)


def _read_imported_key(file: str) -> PrivateKey:
    try:
        # Standard input stays open: a later check asks whether it is a terminal.
        stream = nullcontext(sys.stdin.buffer) if file == "-" else Path(file).open("rb")  # noqa: SIM115
        with stream as source:
            data = source.read(_MAX_KEY_BYTES + 1)
    except OSError as error:
        raise Refusal("unreadable_file", f"{file}: {error.strerror}", hint="give the path of a key") from None
    if len(data) > _MAX_KEY_BYTES:
        raise Refusal(
            "invalid_key", f"{file} is larger than {_MAX_KEY_BYTES} bytes", hint="give a file with one key"
        )
    if data.lstrip().startswith(b"{"):
        return _unseal_key_file(file)
    try:
        raw = bytes.fromhex(data.decode("ascii").strip().removeprefix("0x"))
    except ValueError:
        raise Refusal(
            "invalid_key",
            f"{file} is neither a keystore file nor hex",
            hint="give a keystore file, 64 hex digits (Ed25519 seed), or the libp2p format in hex",
        ) from None
    return PrivateKey(KeyType.Ed25519, raw) if len(raw) == 32 else PrivateKey.unmarshal(raw)


def _unseal_key_file(file: str) -> PrivateKey:
    if file == "-":
        raise Refusal(
            "invalid_key", "a keystore file cannot be read from standard input", hint="give its path"
        )
    passphrase = os.environ.get("DMS_IMPORT_PASSPHRASE")
    if not passphrase:
        if not sys.stdin.isatty():
            raise click.UsageError("DMS_IMPORT_PASSPHRASE must hold the file's passphrase")
        passphrase = click.prompt(f"passphrase of {file}", hide_input=True, err=True)
    return keystore.unseal_key(keystore.read_keystore(Path(file)), str(passphrase))


def load_hardware_wallet_key(session: Session, name: str) -> LedgerKey:
    """Ask the hardware wallet for the key that `name` means, and return it. Raises Refusal."""
    return read_wallet_key(
        wallet_accounts.resolve_wallet_account(
            name, wallet_accounts.read_wallet_aliases(session.home.path(wallet_accounts.ALIASES_FILE))
        )
    )
