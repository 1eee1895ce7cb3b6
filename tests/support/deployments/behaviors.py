"""Invoke the behaviors of deployments as different people."""

from dataclasses import dataclass
from typing import Any

import pytest

from capabilities.models import Identity
from capabilities.services import ensure_user_identity
from dmsweb.accounts.services import create_user
from node.actors.invocation import invoke
from node.models import Node
from tests.support.deployments import factories


@dataclass
class BehaviorSite:
    node: Node
    admin: Identity
    alice: Identity
    bob: Identity

    def ask(self, who: Identity, verb: str, **payload: Any) -> dict[str, Any]:
        path = f"/dms/node/deployment/{verb}"
        return invoke(identity=who, path=path, payload=payload, source="rest", node=self.node).wire()


@pytest.fixture
def site() -> BehaviorSite:
    node = factories.make_node()
    people = [
        ensure_user_identity(create_user(name, admin=admin))
        for name, admin in (("root", True), ("alice", False), ("bob", False))
    ]
    return BehaviorSite(node, *people)


def deploy(site: BehaviorSite, who: Identity, **changes: Any) -> str:
    tree = factories.make_ensemble(
        {"one": factories.make_allocation(**changes)}, metadata={"name": "first", "team": "x"}
    )
    answer = site.ask(who, "new", Ensemble=tree)
    assert answer["Status"] == "OK"
    return str(answer["EnsembleID"])
