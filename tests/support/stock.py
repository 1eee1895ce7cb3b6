"""A site as Django people run one: `manage.py`, uvicorn and Celery, each in a process of its own."""

from __future__ import annotations

import os
import subprocess
import sys
from dataclasses import dataclass, field
from pathlib import Path

from tests.support.require import ROOT

PASSWORD = "a long and unusual one"


@dataclass
class Stock:
    """The commands of one home. `python` and `checkout` may be those of another installation."""

    home: Path
    settings: dict[str, str] = field(default_factory=dict)
    python: str = sys.executable
    checkout: Path = ROOT

    @property
    def environment(self) -> dict[str, str]:
        """The environment of a person's shell."""
        left_out = ("DJANGO_SETTINGS_MODULE", "DATABASE_URL", "PYTHONPATH")
        kept = {name: value for name, value in os.environ.items() if name not in left_out}
        own = {"DMS_HOME": str(self.home), "DJANGO_SUPERUSER_PASSWORD": PASSWORD, "PYTHONUNBUFFERED": "1"}
        return kept | own | self.settings

    def manage(self, *words: str, code: int = 0) -> str:
        """Run `manage.py WORDS`, expect the exit code, and return all that it printed."""
        done = subprocess.run(
            [self.python, "manage.py", *words],
            cwd=self.checkout,
            env=self.environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
        )
        assert done.returncode == code and "Traceback" not in done.stdout, done.stdout
        return done.stdout

    def superuser(self, name: str = "admin", *, code: int = 0) -> str:
        """Create a superuser with `PASSWORD`."""
        return self.manage("createsuperuser", "--noinput", "--username", name, "--email", "", code=code)
