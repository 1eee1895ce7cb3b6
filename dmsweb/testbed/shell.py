"""Run system programs, and turn their failures into refusals."""

import os
import subprocess
from collections.abc import Iterable, Mapping, Sequence

from capabilities.rules.refusal import Refusal

# Some systems install iproute2, iptables and dockerd in folders that are not on the PATH of ordinary users.
PATH = f"{os.environ.get('PATH', '')}:/usr/local/sbin:/usr/sbin:/sbin"


def run_program(
    *command: str,
    stdin: str | None = None,
    environment: Mapping[str, str] = os.environ,
    display_name: str = "",
) -> str:
    """Run a program and return its output; raise Refusal with its error message if it fails.

    The refusal shows `display_name` instead of the command if that has secret arguments.
    """
    completed = subprocess.run(
        command, input=stdin, capture_output=True, text=True, check=False, env={**environment, "PATH": PATH}
    )
    if completed.returncode:
        output_lines = (completed.stderr or completed.stdout).strip().splitlines()
        raise Refusal(
            "testbed_failed",
            f"{display_name or ' '.join(command)}: "
            f"{'; '.join(output_lines[-3:]) or f'exit code {completed.returncode}'}",
            status=500,
        )
    return completed.stdout


def run_ip_batch(lines: Iterable[str], netns: str = "") -> None:
    """Run commands of `ip` in one process, in the namespace `netns` if it is given."""
    text = "\n".join(lines)
    if text:
        run_program("ip", *(("-n", netns) if netns else ()), "-batch", "-", stdin=f"{text}\n")


def build_netns_prefix(netns: str) -> Sequence[str]:
    """Return the prefix that runs a command in a network namespace.

    `ip netns exec` would hide the mounts of control groups, without which no engine starts.
    """
    return ("nsenter", f"--net=/run/netns/{netns}", "--")
