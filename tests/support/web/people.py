"""The people in tests of pages: alice administers the node, bob deploys, charlie is a stranger."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import pytest
from django.test import Client, override_settings
from django.utils import timezone

from capabilities.key.rules.keys import PrivateKey
from capabilities.models import Identity
from capabilities.services import ensure_user_identity
from deployments.models import Deployment
from dmsweb.accounts.models import User
from dmsweb.accounts.services import create_user
from node.machines.rules.hardware import HardwareFacts
from node.models import Node
from tests.support.cached_rows import load_cached_rows
from tests.support.deployments.factories import (
    GIB,
    make_allocation,
    make_ensemble,
    make_node,
    submit_ensemble,
)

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
