"""A site that knows no other one, and has no libp2p host."""

import json
from collections.abc import Iterator
from pathlib import Path

import httpx
import pytest

from node.actors.registry import REGISTRY
from tests.support.live.operations import onboard_when_free
from tests.support.site import Site, running_site


@pytest.fixture(scope="module")
def site() -> Iterator[Site]:
    with running_site({"DMS_P2P": "", "DMS_ONBOARD_MIN_PERCENT": "1"}) as running:
        onboard_when_free(running)
        yield running


def test_all_read_behaviors_without_arguments_work_on_a_lone_site(site: Site) -> None:
    behaviors = [
        entry.path
        for entry in REGISTRY
        if not entry.changes and not any(field.is_required() for field in entry.request.model_fields.values())
    ]
    behaviors.remove("/dms/node/deployment/update/plan")  # it needs one of two members
    behaviors.remove("/public/callback")  # only another site can be called back
    routes = json.loads((Path(__file__).parents[2] / "docs" / "openapi.json").read_text())["paths"]
    lists = [path for path, methods in routes.items() if "get" in methods and "{" not in path]
    lists.remove("/api/v1/comparison/")  # it needs one of two parameters
    headers = {"Authorization": f"Bearer {site.token}"}
    with httpx.Client(base_url=site.url, headers=headers, trust_env=False, timeout=60) as http:
        answers = {path: http.post(f"/api/v1{path}", json={}) for path in behaviors}
        answers |= {path: http.get(path) for path in lists}
    assert {path: answer.text for path, answer in answers.items() if answer.status_code != 200} == {}
    assert answers["/dms/node/peers/dht"].json() == {"Peers": []}
    assert answers["/dms/node/peers/score"].json() == {"Score": {}}
    assert "network" not in {process["name"] for process in site.processes}
