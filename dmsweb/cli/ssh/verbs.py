"""`ssh` and `ssh-config`: OpenSSH's programs, and the editors that use them, reach a deployment."""

from __future__ import annotations

import os
import shlex
import shutil
from pathlib import Path

import click

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.access.exec.rules import SSH_SUFFIX
from dmsweb.cli.common.command_line import Split, WithCommand, split_of
from dmsweb.cli.common.lacking import unless_lacking
from dmsweb.cli.common.saved_login import SavedLogin
from dmsweb.cli.common.session import Session, verb
from dmsweb.cli.deployment.project import deployment_argument, exists, meant_with_services
from dmsweb.cli.deployment.services import copies_of
from dmsweb.cli.ssh import config


class SshCommand(WithCommand):
    """The verb `ssh`, whose command follows `--`."""

    def names_taken(self, so_far: Split) -> int:
        """Return 2: the deployment and the service."""
        return 2


@verb(
    "ssh",
    help="Log in to a running service with OpenSSH, or run a command there. The image needs only a shell.",
    cls=SshCommand,
)
@deployment_argument
@click.argument("service", default="")
@click.option("--user", "-l", "-u", default="", help="User inside the container; default: its own.")
@click.option(
    "-L",
    "local",
    multiple=True,
    metavar="PORT:HOST:PORT",
    help="Forward a port to what the container reaches.",
)
@click.option("-D", "socks", multiple=True, metavar="PORT", help="Offer its network as a SOCKS proxy.")
@click.option("-N", "no_command", is_flag=True, help="Run nothing, and only forward.")
@click.option(
    "-A", "agent", is_flag=True, help="Let it use your SSH agent. The machine's owner then can, too."
)
@click.option("-t", "tty", is_flag=True, help="Give the command a terminal.")
@click.option("--stdio", "host_key", type=Path, hidden=True, help="Be the server, with this host key.")
@click.option(
    "--host", default="", hidden=True, help="With --stdio: [SERVICE.]NAME.dms in place of the names."
)
def ssh(
    session: Session,
    deployment: str,
    service: str,
    user: str,
    local: tuple[str, ...],
    socks: tuple[str, ...],
    no_command: bool,
    agent: bool,
    tty: bool,
    host_key: Path | None,
    host: str,
) -> None:
    """Become `ssh`, which starts this verb again with --stdio."""
    if host_key:
        _serve(session, host_key, *(_meant(session, host) if host else (deployment, service)))
        return
    if not shutil.which("ssh"):
        hint = f"install OpenSSH's client, or use {DMS} exec"
        raise Refusal("ssh_missing", "this computer has no program ssh", hint=hint)
    deployment, services = meant_with_services(session, (deployment, service))
    with unless_lacking():  # a token may allow the behavior, and no list
        deployment = session.deployment(deployment)["id"]
    config.host_key_make(folder := _own_folder())
    options = config.settings(session, folder) | {"User": user or config.DEFAULT_USER}
    options["ProxyCommand"] += f" {config.literal(shlex.join([deployment, *services]))}"
    words = ["ssh", "-F", os.devnull, *(f"-o{name} {value}" for name, value in options.items())]
    words += [flag for flag, wanted in (("-N", no_command), ("-A", agent), ("-t", tty)) if wanted]
    words += [*(f"-L{one}" for one in local), *(f"-D{one}" for one in socks)]
    command = split_of(click.get_current_context()).command
    # One word is a line for the shell, as `ssh` has it. Several keep their bounds, as with `exec`.
    line = [shlex.join(command)] if len(command) > 1 else command
    login = {"DMS_URL": session.url, "DMS_TOKEN": session.token} if session.url else {}
    os.execvpe("ssh", [*words, "--", config.ALIAS, *line], os.environ | login)  # noqa: S606, S607


def _own_folder() -> Path:
    return Path.home() / ".ssh"


def _meant(session: Session, host: str) -> tuple[str, str]:
    """Return the deployment and the service that `[SERVICE.]NAME.dms` means. A name may have dots, too."""
    name = host.removesuffix(SSH_SUFFIX)
    service, _, deployment = name.partition(".")
    return (deployment, service) if deployment and not exists(session, name) else (name, "")


def _serve(session: Session, host_key: Path, deployment: str, service: str) -> None:
    import asyncio

    from dmsweb.cli.ssh.channels import Destination  # they load asyncssh
    from dmsweb.cli.ssh.server import serve

    if not host_key.exists():
        raise Refusal("not_found", f"the host key {host_key} is gone", hint=f"{DMS} ssh-config makes another")
    with unless_lacking():  # all channels go to one deployment, also if another one takes its name
        deployment = session.deployment(deployment)["id"]
    allocation = copies_of(session, deployment, [service])[0] if service else ""
    asyncio.run(serve(Destination(session, deployment, allocation), host_key))


@verb(
    "ssh-config",
    help="Let ssh, scp, rsync, git and editors reach every deployment as NAME.dms, or SERVICE.NAME.dms. This adds one "
    "block to your SSH configuration.",
)
@click.option("--remove", is_flag=True, help="Take the block out again.")
@click.option(
    "--print", "only_print", is_flag=True, help="Print the block, and leave the configuration alone."
)
@click.option(
    "--file",
    type=click.Path(dir_okay=False, path_type=Path),
    help="The configuration; default: ~/.ssh/config.",
)
def ssh_config(session: Session, remove: bool, only_print: bool, file: Path | None) -> None:
    """Change the configuration. The site is not asked."""
    file = (file or _own_folder() / "config").absolute()
    saved = SavedLogin.load(session.home)
    if session.url and not remove and (saved is None or saved.url != session.url):
        hint = f"{DMS} login {session.url} stores one"
        raise Refusal("no_login", f"an editor needs a stored login at {session.url}", hint=hint)
    try:
        new = "" if remove else config.block(config.settings(session, file.parent))
        if new:
            config.host_key_make(file.parent)
        changed = not only_print and config.block_set(file, new)
    except OSError as fault:
        hint = "--file names another configuration, and --print prints the block"
        raise Refusal("not_written", f"{fault.filename}: {fault.strerror}", hint=hint) from None
    if remove:
        said = f"the block is taken out of {file}" if changed else f"{file} has no such block"
    else:
        said = (
            new.rstrip() if only_print else f"{file} has the block; ssh NAME{SSH_SUFFIX} reaches a deployment"
        )
    session.show({"file": str(file), "changed": changed, "block": new}, said)
