"""Lets equal commands of one computer submit in turn, so that the second one finds the job of the first."""

import time
from contextlib import ExitStack, suppress
from functools import cache, partial
from typing import Final

from capabilities.rules.file_locks import hold_file_lock_when_free
from dmsweb.client.session import SiteSession

RETRY_S: Final = 0.05


def lock_command(session: SiteSession, key: str) -> ExitStack:
    """Wait for the lock of a command, and return what releases it. A home that cannot be written has no locks."""
    report_once = cache(
        partial(session.output.log, "waiting for an equal command, which is submitting its job")
    )

    def wait() -> None:
        report_once()
        time.sleep(RETRY_S)

    lock = ExitStack()
    with suppress(OSError):
        session.home.root.mkdir(mode=0o700, parents=True, exist_ok=True)
        lock.enter_context(hold_file_lock_when_free(session.home.path("run", f"command.{key}"), wait))
    return lock
