"""People and rows for the tests of pages: alice administers the node, bob deploys, charlie is a stranger to bob."""

import dataclasses
import json
import logging
import sys
from collections.abc import Iterator
from typing import Any

import pytest
from django.conf import settings

from capabilities.audit import recorder
from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity
from deployments.exec import services as execs
from deployments.worker_interfaces import WORKER_INTERFACES
from dmsweb.cli.main import run
from dmsweb.sockets import terminal as door_of_sockets
from node.models import Onboarding
from node.outside import OUTSIDE
from tests.support.deployments import factories
from tests.support.deployments.fake_orchestrator import FakeOrchestrator
from tests.support.endpoint_status import ReportedEndpoint
from tests.support.gpus.machines import GAMING_PC
from tests.support.gpus.simulation import Simulation
from tests.support.web.exec_socket import FakeTerminalSource
from tests.support.web.gpu_pc import Pc, PcProbe
from tests.support.web.people import Dms, people

__all__ = ["people"]


@pytest.fixture(autouse=True)
def _no_command_line_before() -> Iterator[None]:
    """Take back what a command line or a behavior that a test runs here sets for its whole process."""
    level = logging.getLogger().level
    yield
    logging.getLogger().setLevel(level)
    for handler in logging.getLogger().handlers:
        if type(handler) is logging.StreamHandler:
            # Setting up Django has bound it to the output that was captured for this test, which is closed now.
            handler.stream = sys.stderr
    logging.getLogger("node.pages.live").setLevel(logging.NOTSET)
    recorder._active_recorder.set(None)


@pytest.fixture
def command(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Dms:
    """Run a command on the test's database and return the document that it prints; `code` is how it ends."""
    monkeypatch.setenv("DMS_HOME", str(settings.DMS_HOME.root))
    # The test's database is migrated; a home of its own is another test's matter (tests/e2e/test_cap_cli.py).
    monkeypatch.setattr("dmsweb.cli.accounts.user.is_schema_current", lambda: True)

    def run_json(*words: str, code: int = 0) -> Any:
        capsys.readouterr()
        ended = run([*words, "--json"])
        said = capsys.readouterr()
        assert ended == code, (words, said.out, said.err)
        return json.loads(said.out) | {"stderr": said.err}

    return run_json


@pytest.fixture(scope="session")
def compiled_simulation(tmp_path_factory):
    return Simulation(tmp_path_factory.mktemp("gpus"))


@pytest.fixture
def simulation(compiled_simulation, monkeypatch):
    compiled_simulation.use_in_this_process(monkeypatch)
    compiled_simulation.install(GAMING_PC)
    return compiled_simulation


@pytest.fixture
def pc(people, simulation, monkeypatch, tmp_path):
    """The gaming PC, before its first offer."""
    machine = Pc(people, simulation, PcProbe(tmp_path))
    monkeypatch.setattr(OUTSIDE, "probe", machine.probe)
    Onboarding.objects.all().delete()
    machine.measure()
    return machine


@pytest.fixture
def endpoint(monkeypatch: pytest.MonkeyPatch) -> ReportedEndpoint:
    reported = ReportedEndpoint()
    monkeypatch.setattr(OUTSIDE, "endpoint", reported)
    monkeypatch.setenv("DMS_ADVERTISE", "http://127.0.0.1:8765")
    monkeypatch.delenv("DMS_RELAY_URLS", raising=False)
    return reported


@pytest.fixture
def source(monkeypatch):
    made = FakeTerminalSource()
    monkeypatch.setattr(WORKER_INTERFACES, "terminals", made)
    return made


@pytest.fixture
def numbers(monkeypatch):
    def use(**changes):
        changed = dataclasses.replace(NUMBERS, **changes)
        monkeypatch.setattr(door_of_sockets, "NUMBERS", changed)
        monkeypatch.setattr(execs, "NUMBERS", changed)
        monkeypatch.setattr("capabilities.rules.supplies.NUMBERS", changed)

    return use


@pytest.fixture
def guest(people, monkeypatch: pytest.MonkeyPatch) -> FakeOrchestrator:
    monkeypatch.setattr(OUTSIDE, "probe", None)
    lab = factories.make_owner("physics-lab")
    lab.kind = Identity.Kind.PEER
    lab.save()
    found = FakeOrchestrator(
        lab, people.node, factories.make_ensemble({"fit": factories.make_allocation("service")})
    )
    found.run("fit")
    return found
