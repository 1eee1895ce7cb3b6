"""A new version under the same name takes the place of the old one, and never leaves nothing behind."""

from __future__ import annotations

from typing import Any

import pytest

from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from deployments.engine.advance import deployment_advance
from deployments.models import Deployment
from deployments.quota.services import quota_set
from deployments.rules import states
from node.models import Node
from tests.unit.deployments import world

pytestmark = pytest.mark.django_db
PORT = {"ports": [{"public": 18080, "private": 80, "allocation": "web"}]}


def version(node: Node, owner: Identity, image: str, **asked: Any) -> Deployment:
    execution = {"type": "docker", "image": image}
    web = world.allocation("service", executor="docker", execution=execution)
    tree = world.ensemble({"web": web}, nodes={"here": {"allocations": ["web"]} | PORT})
    return world.submit(node, owner, tree, name="shop", **asked)


def up(node: Node, owner: Identity, image: str) -> Deployment:
    deployment = version(node, owner, image)
    deployment_advance(deployment.pk)
    assert world.started(deployment.allocations.get())
    assert deployment_advance(deployment.pk) == states.RUNNING
    return deployment


def test_it_starts_when_the_old_one_has_released_its_port() -> None:
    node, owner = world.make_node(), world.make_owner()
    quota_set(owner, {"deployments": 1})
    old = up(node, owner, "web:1")
    new = version(node, owner, "web:2", replace_same=True)
    old.refresh_from_db()
    assert old.stop_wanted
    assert deployment_advance(new.pk) == states.PREPARING
    deployment_advance(old.pk)
    world.ended(old.allocations.get(), "terminated")
    assert deployment_advance(old.pk) == states.COMPLETED
    deployment_advance(new.pk)
    assert new.allocations.get().spec["execution"]["params"]["image"] == "web:2"
    assert [row.text for row in new.events.filter(data__has_key="replaced")] == [
        f"replaces shop ({old.pk[:8]})"
    ]


def test_a_refused_version_leaves_the_old_one_running() -> None:
    node, owner = world.make_node(), world.make_owner()
    old = up(node, owner, "web:1")
    quota_set(owner, {"cpu_centicores": 10})
    with pytest.raises(Refusal, match="cores"):
        version(node, owner, "web:2", replace_same=True)
    old.refresh_from_db()
    assert not old.stop_wanted
