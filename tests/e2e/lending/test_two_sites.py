"""The agreement between two sites, and the certificate by which one knows the other."""

import hashlib
import ssl
from collections.abc import Iterator
from dataclasses import replace

import httpx
import pytest

from tests.support.envelopes import make_rest_client
from tests.support.live.operations import make_ensemble
from tests.support.services import wait_for
from tests.support.site import Site

pytestmark = pytest.mark.xdist_group("lending")


def get_did(site: Site) -> str:
    return str(site.document["did"])


def call_site(site: Site, dest: str, path: str = "/public/hello") -> tuple[int, str]:
    """Return exit code and problem of a call as the site's node."""
    done = site.cli("actor", "cmd", path, "--dest", dest, check=False)
    return done.returncode, done.stderr


@pytest.fixture
def pooled_again(sites) -> Iterator[None]:
    """Give the sites their agreement back after the test."""
    yield
    site, lender = sites
    site.cli("join", lender.json("invite", "--pool")["Link"], "--yes")


def test_own_certificate_is_trusted_only_by_those_who_have_it(sites):
    _, lender = sites
    with pytest.raises(httpx.ConnectError):
        httpx.get(f"{lender.url}/livez", timeout=60, trust_env=False)
    trust = ssl.create_default_context(cafile=str(lender.home / "tls" / "certificate.pem"))
    assert httpx.get(f"{lender.url}/livez", verify=trust, timeout=60, trust_env=False).status_code == 200
    assert (lender.home / "tls" / "key.pem").stat().st_mode & 0o077 == 0


def test_laptop_uses_exec_and_ssh_with_a_pinned_certificate(sites, tmp_path):
    _, lender = sites
    certificate = ssl.PEM_cert_to_DER_cert((lender.home / "tls" / "certificate.pem").read_text())
    link = f"{lender.url}#sha256={hashlib.sha256(certificate).hexdigest()}"
    environment = {"DMS_URL": link, "DMS_TOKEN": lender.token, "HOME": str(tmp_path), "no_proxy": "*"}
    laptop = replace(lender, home=tmp_path / "laptop", environment=environment)
    tree = make_ensemble("trap exit TERM; sleep 600 & wait")
    box = lender.ask("/dms/node/deployment/new", Ensemble=tree)["EnsembleID"]
    try:
        wait_for(lambda: lender.read(f"/deployments/{box}/")["status"] == "Running", timeout_s=120)
        for command in ("exec", "ssh"):
            assert laptop.cli(command, box, "--", "echo", "inside").stdout == "inside\n"
            refused = laptop.cli(
                "--url", f"{lender.url}#sha256={'a' * 64}", command, box, "--", "true", check=False
            )
            assert refused.returncode and "intercepts" in refused.stderr
    finally:
        lender.cli("delete", box, "--stop")


def test_call_beyond_the_agreement_is_refused_with_the_missing_capability(sites):
    site, lender = sites
    with make_rest_client(site, site.token) as http:
        request = {"Dest": get_did(lender), "Behavior": "/public/hello"}
        response = http.post("/dms/node/peers/invoke", json=request)
        assert response.json()["Payload"]["DID"]["uri"] == get_did(lender)
        request["Behavior"] = "/dms/node/onboarding/offboard"
        response = http.post("/dms/node/peers/invoke", json=request)
    assert (response.status_code, response.json()["capability"]) == (403, "/dms/node/onboarding/offboard")


@pytest.mark.usefixtures("pooled_again")
def test_revoked_token_is_refused_until_the_sites_join_again_and_one_ends_the_agreement(sites):
    site, lender = sites
    for token in lender.json("cap", "list")["items"]:
        if token["subject"] == get_did(site) and not token["revoked_at"]:
            lender.cli("cap", "revoke", str(token["id"]))
    code, text = call_site(site, get_did(lender))
    assert (code, "revoked" in text) == (1, True)

    site.cli("join", lender.json("invite", "--pool")["Link"], "--yes")
    assert call_site(site, get_did(lender)) == (0, "")

    lender.cli("machines", "peers", "end", get_did(site), "--yes")
    code, text = call_site(site, get_did(lender))
    assert code == 1
    assert "has ended its agreement with" in text
