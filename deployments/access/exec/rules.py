"""The texts for a command and its end, for the timeline and the audit log."""

from __future__ import annotations

import shlex
from collections.abc import Sequence

SHELL_WORD = "(shell)"
TIMELINE_CHARS = 160
AUDIT_CHARS = 4_000
# The end of the names under which OpenSSH reaches deployments.
SSH_SUFFIX = ".dms"
# Begins a session as an SSH server does: in the home folder, with the best shell. The next word is the agent's socket.
LOGIN = (
    "/bin/sh",
    "-c",
    (
        'cd 2>/dev/null || cd /; [ -z "$0" ] || export SSH_AUTH_SOCK="$0"; '
        'export SHELL="$(command -v bash || echo /bin/sh)"; exec "$SHELL" "$@"'
    ),
)


def printable(command: Sequence[str], limit: int = TIMELINE_CHARS) -> str:
    """Return the command as one line, quoted for a shell, without characters that could control a terminal."""
    if not command:
        return SHELL_WORD
    text = shlex.join(command)
    if tuple(command[: len(LOGIN)]) == LOGIN:
        match command[len(LOGIN) + 1 :]:
            case []:
                text = f"{SHELL_WORD} over ssh"
            case ["-c", line]:
                text = f"over ssh: {line}"
    text = "".join(char if char.isprintable() else char.encode("unicode_escape").decode() for char in text)
    return text if len(text) <= limit else f"{text[: limit - 1]}…"


def ending(exit_code: int | None, reason: str, duration_s: float) -> str:
    """Return how a session ended and how long it took."""
    how = f"exit code {exit_code}" if exit_code is not None else "no exit code"
    if reason:
        how = f"{how}, {reason.replace('_', ' ')}"
    return f"{how} after {duration_s:.0f} s" if duration_s >= 10 else f"{how} after {duration_s:.1f} s"
