"""A site as Django people run one: `manage.py`, uvicorn and Celery, each in a process of its own."""

import os
import shlex
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from dmsweb.home import Home
from dmsweb.launch import control
from tests.support.require import ROOT
from tests.support.services import wait_for
from tests.support.site import Site

PASSWORD = "a long and unusual one"


class PlainDjangoSite(Site):
    """The site as `./dms` finds it."""

    @property
    def document(self) -> dict[str, Any]:
        """The answer of `./dms status`."""
        return control.read_site_status(Home(self.home))


@dataclass
class DjangoCommands:
    """The commands of one home. `python` and `checkout` may be those of another installation."""

    home: Path
    settings: dict[str, str] = field(default_factory=dict)
    python: str = sys.executable
    checkout: Path = ROOT
    started: list[subprocess.Popen[bytes]] = field(default_factory=list)

    @property
    def environment(self) -> dict[str, str]:
        """The environment of a person's shell."""
        left_out = ("DJANGO_SETTINGS_MODULE", "DATABASE_URL", "PYTHONPATH")
        kept = {name: value for name, value in os.environ.items() if name not in left_out}
        own = {"DMS_HOME": str(self.home), "DJANGO_SUPERUSER_PASSWORD": PASSWORD, "PYTHONUNBUFFERED": "1"}
        own["PATH"] = f"{Path(self.python).parent}{os.pathsep}{kept['PATH']}"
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

    @property
    def site(self) -> PlainDjangoSite:
        """The site, for `./dms` and for a browser."""
        return PlainDjangoSite(self.home, self.settings)

    def start(self, line: str) -> subprocess.Popen[bytes]:
        """Start a command as a terminal of its own would."""
        with self._log(len(self.started)).open("wb") as log:
            process = subprocess.Popen(
                shlex.split(line),
                cwd=self.checkout,
                env=self.environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        self.started.append(process)
        return process

    def output(self, process: subprocess.Popen[bytes]) -> str:
        """Return what a started command has printed."""
        return self._log(self.started.index(process)).read_text()

    def says(self, process: subprocess.Popen[bytes], text: str, times: int = 1) -> None:
        """Wait until a started command has printed the text."""

        def said() -> bool:
            ended = process.poll() is not None
            found = self.output(process).count(text) >= times
            assert found or not ended, self.output(process)
            return found

        wait_for(said, timeout_s=240, what=text)

    def _log(self, number: int) -> Path:
        return self.home.with_name(f"{self.home.name}-{number}.log")


def interrupt(process: subprocess.Popen[bytes]) -> int:
    """Press Ctrl-C in the terminal of a started command, and return its exit code."""
    os.killpg(process.pid, signal.SIGINT)
    return process.wait(60)


@contextmanager
def stop_afterwards(stock: DjangoCommands) -> Iterator[DjangoCommands]:
    """End all that was started, and show its output to the report of a failed test."""
    try:
        yield stock
    finally:
        control.stop(Home(stock.home))
        for process in stock.started:
            if process.poll() is None:
                with suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)
            process.wait()
            print(process.args, stock.output(process)[-4000:])
