"""A site works alone and in a pool with the commands of the README, which neither install nor import libp2p."""

import json
from collections.abc import Iterator
from pathlib import Path

import httpx
import pytest

from node.actors.registry import REGISTRY
from tests.support.live.operations import onboard_when_free
from tests.support.require import require
from tests.support.services import wait_for
from tests.support.site import Site, running_site

pytestmark = pytest.mark.xdist_group("without_libp2p")
STRANGER = "/ip4/127.0.0.1/tcp/1/p2p/12D3KooWAzqCiyCDzeYSWdHTxnW5r81UoLrmcaci6BTFnDCcxRzi"


@pytest.fixture(scope="module")
def imported(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The file that appears when any process imports one of the packages beside it, which hide the real ones."""
    marker = tmp_path_factory.mktemp("packages") / "imported"
    for name in ("libp2p", "multiaddr"):
        marker.with_name(f"{name}.py").write_text(f"open({str(marker)!r}, 'w').close()")
    return marker


@pytest.fixture(scope="module")
def defaults(imported: Path) -> dict[str, str]:
    return {"DMS_P2P": "", "PYTHONPATH": str(imported.parent), "DMS_ONBOARD_MIN_PERCENT": "1"}


@pytest.fixture(scope="module")
def lender(defaults: dict[str, str]) -> Iterator[Site]:
    """A site that knows no other one until the last test."""
    with running_site(defaults | {"DMS_SITE_NAME": "lender"}) as running:
        onboard_when_free(running)
        yield running


def test_all_read_behaviors_without_arguments_work_on_a_lone_site(lender: Site) -> None:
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
    headers = {"Authorization": f"Bearer {lender.token}"}
    with httpx.Client(base_url=lender.url, headers=headers, trust_env=False, timeout=60) as http:
        answers = {path: http.post(f"/api/v1{path}", json={}) for path in behaviors}
        answers |= {path: http.get(path) for path in lists}
    assert {path: answer.text for path, answer in answers.items() if answer.status_code != 200} == {}
    assert answers["/dms/node/peers/dht"].json() == {"Peers": []}
    assert answers["/dms/node/peers/score"].json() == {"Score": {}}
    assert "network" not in {process["name"] for process in lender.processes}


def test_pooled_sites_run_a_job_and_restart_without_libp2p(
    lender: Site, defaults: dict[str, str], imported: Path
) -> None:
    require("docker")
    with running_site(defaults) as site:
        site.cli("join", lender.json("invite", "--pool")["Link"], "--yes")
        port = site.document["port"]
        site.cli("down")
        site.up("--port", str(port))
        assert (
            site.cli("run", "--yes", "--on", "lender", "dms.local/base:1", "--", "echo", "hi").stdout
            == "hi\n"
        )

        for member in (site, lender):
            status = member.json("status")
            assert status["network"] == ""
            assert "network" not in {process["name"] for process in status["processes"]}
            own = member.json("peers", "self")
            assert own["Network"]["state"] == "off"
            assert "/p2p/" not in own["listen_addr"]
        (peer,) = site.json("peers", "list")["Peers"]
        assert (peer["state"], peer["via"]) == ("reachable", "https")
        assert site.json("peers", "connect", peer["did"])["Status"] == "CONNECTED"
        assert site.json("peers", "ping", peer["did"])["RTT"] > 0
        assert site.json("peers", "dht") == {"Peers": []}
        assert site.json("peers", "score") == {"Score": {}}
        assert not imported.exists()

        # A libp2p address asks for the host, which shows that an import would have been noticed.
        site.cli("peers", "ping", STRANGER, check=False)
        wait_for(imported.exists, what="the import of libp2p")
