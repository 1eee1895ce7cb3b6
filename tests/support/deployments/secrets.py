"""A site whose people store secrets and deploy with them."""

from __future__ import annotations

import json
from dataclasses import dataclass
from typing import Any

import pytest

from capabilities.models import Identity
from capabilities.people.services import (
    create_organisation,
    create_team,
    set_organisation_member,
    set_team_member,
)
from capabilities.services import ensure_user_identity
from deployments.models import Deployment
from dmsweb.accounts.roles import get_role
from dmsweb.accounts.services import create_user
from node.actors.invocation import invoke
from node.models import Node
from node.outside import OUTSIDE
from tests.support.deployments import factories

VALUE = "s3cr3t-value-of-the-test"


@dataclass
class SecretSite:
    node: Node
    admin: Identity
    alice: Identity
    bob: Identity

    def ask(self, who: Identity, verb: str, **payload: Any) -> dict[str, Any]:
        path = f"/dms/node/deployment/{verb}"
        return invoke(identity=who, path=path, payload=payload, source="rest", node=self.node).wire()

    def set(self, who: Identity, name: str, value: str = VALUE, **more: Any) -> dict[str, Any]:
        return self.ask(who, "secret/set", Name=name, Secret=value, **more)

    def deploy(self, who: Identity, *names: str) -> Deployment:
        answer = self.ask(who, "new", Ensemble=make_ensemble_with_secrets(*names))
        return Deployment.objects.get(pk=answer["EnsembleID"])


def make_ensemble_with_secrets(*names: str) -> str:
    variables = [f"V{number}=${{secret:{name}}}" for number, name in enumerate(names)]
    execution = {"type": "docker", "image": "alpine", "environment": variables}
    return json.dumps(
        factories.make_ensemble({"one": factories.make_allocation(executor="docker", execution=execution)})
    )


@pytest.fixture
def place(db: None, monkeypatch: pytest.MonkeyPatch) -> SecretSite:
    monkeypatch.setattr(OUTSIDE, "probe", None)
    node = factories.make_node()
    people = [
        ensure_user_identity(create_user(name, admin=admin))
        for name, admin in (("root", True), ("alice", False), ("bob", False))
    ]
    return SecretSite(node, *people)


def create_vision_team(place: SecretSite, bob: str) -> None:
    """alice leads lab/vision; bob is in it with a role."""
    create_organisation(place.alice, "lab")
    set_organisation_member(place.alice, "lab", place.bob, "member")
    create_team(place.alice, "lab/vision")
    for who, role in ((place.alice, "deployer"), (place.bob, bob)):
        set_team_member(place.alice, "lab/vision", who, get_role(role))
