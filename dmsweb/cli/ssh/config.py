"""The settings with which OpenSSH reaches `NAME.dms`, as one block in a person's configuration.

The block has no name of a deployment, so it never has to change. The host key and `handover` lie beside it.
"""

import os
import re
import shlex
import sys
from pathlib import Path
from typing import Final

lazy from cryptography.hazmat.primitives import serialization as forms
lazy from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from capabilities.rules.atomic_files import PRIVATE, write_atomically
from capabilities.rules.product import INSTALLED, ROOT
from capabilities.rules.refusal import Refusal
from deployments.exec.rules import SSH_SUFFIX
from dmsweb.cli.common.session import Session
from dmsweb.cli.ssh import handover
from dmsweb.client import saved_login

# The name for the user that the container has by itself. `ssh` always sends one.
DEFAULT_USER: Final = "default"
HOST_KEY, KNOWN_HOSTS, ALIAS = "dms_host_key", "dms_known_hosts", "dms"
HANDOVER_SOURCE, HANDOVER_COPY = Path(handover.__file__), "dms_handover.py"
BEGIN, END = "# BEGIN dms ssh-config", "# END dms ssh-config"
BLOCK: Final = re.compile(rf"^{BEGIN}\n.*?^{END}\n?", re.MULTILINE | re.DOTALL)


def build_ssh_options(session: Session, folder: Path, handover_file: Path) -> dict[str, str]:
    """Return the options of `ssh` that all deployments share, but for the words at the end of `ProxyCommand`."""
    program = [sys.executable, "-P", "-m", "dmsweb"] if INSTALLED else [str(ROOT / "dms")]
    argv = [*program, "ssh", "--home", str(session.home.root), "--stdio", str(folder / HOST_KEY)]
    if hasattr(os, "fork"):
        argv = [
            sys.executable,
            "-I",
            "-S",
            str(handover_file),
            str(session.home.root / saved_login.FILE),
            *argv,
        ]
    known_hosts = str(folder / KNOWN_HOSTS)
    if not all(word.isprintable() for word in argv) or not {'"', "\\", "$"}.isdisjoint(known_hosts):
        raise Refusal(
            "invalid_request",
            f"ssh cannot be told one of these paths: {', '.join(map(repr, argv))}",
            hint="use other folders",
        )
    return {
        "ProxyCommand": escape_ssh_tokens(shlex.join(argv)),
        "User": DEFAULT_USER,
        "HostKeyAlias": ALIAS,
        "UserKnownHostsFile": f'"{escape_ssh_tokens(known_hosts)}"',
        "StrictHostKeyChecking": "yes",
        "UpdateHostKeys": "no",
        "ForwardAgent": "no",
        "ForwardX11": "no",
    }


def escape_ssh_tokens(text: str) -> str:
    """Return a text in which `ssh` replaces nothing."""
    return text.replace("%", "%%")


def format_config_block(options: dict[str, str]) -> str:
    """Return the block for the top of a configuration, where it wins over later lines."""
    # `ssh` puts the name into a command of the shell, and a Git submodule can choose it. Only a quote could harm there.
    hosts = f"""Host *{SSH_SUFFIX} "!*'*" """.strip()
    lines = options | {"ProxyCommand": f"{options['ProxyCommand']} --host '%n'"}
    # The person's own first lines may be for all hosts, and must not become a part of the block.
    return "\n".join(
        [BEGIN, hosts, *(f"    {name} {value}" for name, value in lines.items()), "Host *", END, ""]
    )


def write_config_block(file: Path, new: str) -> bool:
    """Put a block into a configuration, or take it out for an empty one. Return whether the file has changed."""
    file = file.resolve()  # it may be a link into a repository of settings
    before = os.fsdecode(file.read_bytes()) if file.exists() else ""
    after = BLOCK.sub(lambda _: new, before) if BLOCK.search(before) else new + before
    if after != before:
        _write_file(file, os.fsencode(after), file.stat().st_mode & 0o777 if file.exists() else PRIVATE)
    return after != before


def ensure_host_key(folder: Path) -> None:
    """Make the host key unless it exists, and let `ssh` know it."""
    if (folder / HOST_KEY).exists() and (folder / KNOWN_HOSTS).exists():
        return
    key = Ed25519PrivateKey.generate()
    public = key.public_key().public_bytes(forms.Encoding.OpenSSH, forms.PublicFormat.OpenSSH)
    private = key.private_bytes(forms.Encoding.PEM, forms.PrivateFormat.OpenSSH, forms.NoEncryption())
    _write_file(folder / HOST_KEY, private)
    _write_file(folder / KNOWN_HOSTS, b"%s %s\n" % (ALIAS.encode(), public))


def copy_handover(folder: Path) -> None:
    """Put `handover` beside a configuration. The path of the original changes with the version of Python."""
    _write_file(folder / HANDOVER_COPY, HANDOVER_SOURCE.read_bytes())


def _write_file(file: Path, data: bytes, mode: int = PRIVATE) -> None:
    file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    write_atomically(file, data, mode=mode, is_durable=True)
