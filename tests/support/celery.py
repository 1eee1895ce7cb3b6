"""The command `celery -A dmsweb`, as a person types it beside a site."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support.require import ROOT
from tests.support.services import wait_for
from tests.support.site import Site

COMMAND = (sys.executable, "-m", "celery", "-A", "dmsweb")
PATIENCE_S = 120


def _environment(site: Site) -> dict[str, str]:
    left_out = ("DJANGO_SETTINGS_MODULE", "DATABASE_URL")
    own = {name: value for name, value in os.environ.items() if name not in left_out}
    return {**own, **site.environment, "DMS_HOME": str(site.home), "PYTHONUNBUFFERED": "1"}


def celery(site: Site, *words: str) -> subprocess.CompletedProcess[str]:
    """Run a command to its end."""
    return subprocess.run(
        [*COMMAND, *words],
        cwd=ROOT,
        env=_environment(site),
        capture_output=True,
        text=True,
        timeout=PATIENCE_S,
        check=False,
    )


@contextmanager
def running(site: Site, log: Path, *words: str, ready: str = " ready.") -> Iterator[subprocess.Popen[bytes]]:
    """Start a command that goes on, and wait until `log`, which gets its output, has the text `ready`."""
    with (
        log.open("ab") as file,
        subprocess.Popen(
            [*COMMAND, *words], cwd=ROOT, env=_environment(site), stdout=file, stderr=file
        ) as process,
    ):
        try:
            wait_for(
                lambda: ready in log.read_text() or process.poll() is not None,
                timeout_s=PATIENCE_S,
                what=ready,
            )
            assert process.poll() is None, log.read_text()
            yield process
        finally:
            process.kill()
