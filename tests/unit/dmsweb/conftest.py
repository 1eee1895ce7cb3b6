"""People and rows for the tests of pages: alice administers the node, bob deploys, charlie is a stranger to bob."""

from __future__ import annotations

import json
import logging
import sys
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any

import pytest
from django.conf import settings
from django.test import Client, override_settings
from django.utils import timezone

from capabilities.audit import recorder
from capabilities.key.rules.keys import PrivateKey
from capabilities.models import Identity
from capabilities.services import ensure_user_identity
from deployments.models import Deployment
from dmsweb.accounts.models import User
from dmsweb.accounts.services import create_user
from dmsweb.cli.main import run
from dmsweb.database import schema
from node.machine.rules.hardware import HardwareFacts
from node.models import Node, Onboarding
from node.outside import OUTSIDE
from tests.support.cached_rows import load_cached_rows
from tests.support.deployments.factories import (
    GIB,
    make_allocation,
    make_ensemble,
    make_node,
    submit_ensemble,
)
from tests.support.gpus.machines import GAMING_PC
from tests.support.gpus.simulation import Simulation
from tests.support.web.gpu_pc import Pc, PcProbe

PASSWORD = "correct horse battery"
Dms = Callable[..., Any]


@dataclass
class People:
    """The node and who talks to it."""

    node: Node
    alice: User
    bob: User
    charlie: User

    def client(self, name: str) -> Client:
        """A browser in which the person is logged in."""
        client = Client()
        client.force_login(getattr(self, name))
        return client

    def identity(self, name: str) -> Identity:
        """The person's identity."""
        return ensure_user_identity(getattr(self, name))

    def deploy(self, name: str = "bob", **changes: object) -> Deployment:
        """A deployment of the person with one task."""
        deployment = submit_ensemble(
            self.node,
            self.identity(name),
            make_ensemble({"hello": make_allocation()}, metadata={"name": f"of-{name}"}),
        )
        if changes.get("status") == "Running":
            changes.setdefault("running_at", timezone.now())
        if changes:
            Deployment.objects.filter(pk=deployment.pk).update(**changes)
            deployment.refresh_from_db()
        return deployment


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
    monkeypatch.setattr(schema, "is_schema_current", lambda: True)

    def run_json(*words: str, code: int = 0) -> Any:
        capsys.readouterr()
        ended = run([*words, "--json"])
        said = capsys.readouterr()
        assert ended == code, (words, said.out, said.err)
        return json.loads(said.out) | {"stderr": said.err}

    return run_json


@pytest.fixture
def people(db: None) -> People:
    """A node with hardware facts, seen just now, and three accounts."""
    _, made = load_cached_rows("people", _people)
    made.node.last_seen_at = timezone.now()
    made.node.save(update_fields=["last_seen_at"])
    return made


# Later tests get a copy of these rows, so they must not depend on the hasher of the test that comes first.
@override_settings(PASSWORD_HASHERS=["django.contrib.auth.hashers.MD5PasswordHasher"])
def _people(key: PrivateKey) -> People:
    node = make_node(key)
    node.hardware = HardwareFacts(
        hostname="box.example", cpu_centicores=400, ram_bytes=16 * GIB, disk_bytes=100 * GIB
    ).document()
    node.save()
    alice = create_user("alice", PASSWORD, admin=True)
    return People(node, alice, create_user("bob", PASSWORD), create_user("charlie", PASSWORD))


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
