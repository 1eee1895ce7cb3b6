"""A command that affects a schedule asks on a real terminal, and warns a script."""

import os
import subprocess
from collections.abc import Iterator

import pytest

from tests.support.deployments import factories
from tests.support.site import ROOT, Site

WARNING = "warning: the schedule nightly of admin: "


@pytest.fixture
def schedule(site: Site) -> Iterator[None]:
    job = factories.make_ensemble({"job": factories.make_allocation()})
    site.ask("/dms/node/deployment/schedule/set", When="0 0 29 2 *", Name="nightly", Ensemble=job)
    yield
    site.cli("schedules", "delete", "nightly")
    site.cli("drain", "--off")


@pytest.mark.usefixtures("schedule")
def test_terminal_is_asked_and_script_is_warned(site: Site) -> None:
    environment = {**os.environ, **site.environment, "DMS_HOME": str(site.home)}

    def on_terminal(command: str, answer: str) -> tuple[int, str]:
        ours, theirs = os.openpty()
        with os.fdopen(ours, "r+b", buffering=0) as terminal, os.fdopen(theirs, "r+b", buffering=0) as device:
            terminal.write(f"{answer}\n".encode())
            argv = [ROOT / "dms", *command.split()]
            done = subprocess.run(
                argv, env=environment, stdin=device, stderr=device, timeout=120, check=False
            )
            device.write(b"\nend\n")
            return done.returncode, b"".join(iter(terminal.readline, b"end\r\n")).decode()

    code, screen = on_terminal("offboard", "n")
    assert code == 1 and WARNING in screen and site.ask("/dms/node/onboarding/status")["onboarded"]
    assert WARNING in site.cli("drain").stderr
