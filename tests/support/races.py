"""Programs in which many workers fight over rows, each in a process and a home of its own."""

import os
import subprocess
import sys
from pathlib import Path

from tests.support.migrated_databases import copy_into_home

LIMIT_S = 120


def run_race(module: str, rounds: int, home: Path, **environment: str) -> None:
    """Run `python -m module rounds` on a home without rows; AssertionError with its last words when it finds a fault.

    A database that `environment` names is one of `postgres_url`.
    """
    copy_into_home(home, environment.get("DATABASE_URL", ""))
    clean = {name: value for name, value in os.environ.items() if name != "DATABASE_URL"}
    done = subprocess.run(
        [sys.executable, "-m", module, str(rounds)],
        env=clean | {"DMS_HOME": str(home), "DJANGO_SETTINGS_MODULE": "dmsweb.settings"} | environment,
        capture_output=True,
        text=True,
        timeout=LIMIT_S,
    )
    assert done.returncode == 0, (done.stdout + done.stderr)[-4000:]
