"""Sites that reach each other by HTTPS neither start nor import libp2p."""

import json
import ssl

import httpx
import psutil
import pytest

from node.actors.registry import REGISTRY
from tests.support.live.operations import IMAGE
from tests.support.site import ROOT

pytestmark = pytest.mark.xdist_group("lending")


def test_all_read_behaviors_without_arguments_work_without_a_libp2p_host(sites):
    _, lender = sites
    behaviors = [
        entry.path
        for entry in REGISTRY
        if not entry.changes and not any(field.is_required() for field in entry.request.model_fields.values())
    ]
    behaviors.remove("/dms/node/deployment/update/plan")  # it needs one of two members
    behaviors.remove("/public/callback")  # only another site can be called back
    routes = json.loads((ROOT / "docs" / "openapi.json").read_text())["paths"]
    lists = [
        path
        for path, methods in routes.items()
        if "get" in methods
        and not any(parameter.get("required") for parameter in methods["get"].get("parameters", ()))
    ]
    lists.remove("/api/v1/comparison/")  # it needs one of two parameters
    headers = {"Authorization": f"Bearer {lender.token}"}
    trust = ssl.create_default_context(cafile=lender.home / "tls" / "certificate.pem")
    with httpx.Client(
        base_url=lender.url, verify=trust, headers=headers, trust_env=False, timeout=60
    ) as http:
        answers = {path: http.post(f"/api/v1{path}", json={}) for path in behaviors}
        answers |= {path: http.get(path) for path in lists}
    assert {path: answer.text for path, answer in answers.items() if answer.status_code != 200} == {}
    assert answers["/dms/node/peers/dht"].json() == {"Peers": []}
    assert answers["/dms/node/peers/score"].json() == {"Score": {}}


def test_pooled_sites_run_a_job_without_importing_libp2p(sites, libp2p_imported):
    site, _ = sites
    assert site.cli("run", "--yes", "--on", "lender", IMAGE, "--", "echo", "hi").stdout == "hi\n"
    for member in sites:
        assert "network" not in {process["name"] for process in member.processes}
        own = member.json("peers", "self")
        assert (own["Network"]["state"], "/p2p/" in own["listen_addr"]) == ("off", False)
    (peer,) = site.json("peers", "list")["Peers"]
    assert (peer["state"], peer["via"]) == ("reachable", "https")
    assert not libp2p_imported.exists()
    # An import would have been noticed.
    for process in site.processes:
        if process["name"] in ("web", "worker"):
            assert str(libp2p_imported.parent) in psutil.Process(process["pid"]).environ()["PYTHONPATH"]
