"""Two sites that listen with certificates they made themselves: joined by a link, known by their signed records."""

import hashlib
import shutil
import ssl
from collections.abc import Iterator
from dataclasses import replace

import httpx
import pytest

from tests.support.live.operations import make_ensemble, onboard_when_free
from tests.support.services import find_free_port, wait_for
from tests.support.site import Site, running_site

pytestmark = [pytest.mark.xdist_group("two_sites"), pytest.mark.timeout(600)]
# However long the other one takes to answer: what is said then is about certificates.
TLS = {"DMS_TLS": "self", "DMS_PEER_CONNECT_TIMEOUT_S": "30", "DMS_PEER_HELLO_TIMEOUT_S": "30"}


@pytest.fixture(scope="module")
def sites() -> Iterator[tuple[Site, Site]]:
    """Two sites that speak only HTTPS. They are strangers until the first test joins them."""
    https_only = TLS | {"DMS_P2P": "off"}
    with running_site(https_only) as a, running_site(https_only) as b:
        yield a, b


def test_self_signed_sites_join_and_accept_a_new_certificate_with_a_newer_record(sites):
    a, b = sites
    assert a.url.startswith("https://")
    with pytest.raises(httpx.ConnectError):
        httpx.get(f"{a.url}/livez", timeout=60, trust_env=False)
    trust = ssl.create_default_context(cafile=str(a.home / "tls" / "certificate.pem"))
    assert httpx.get(f"{a.url}/livez", verify=trust, timeout=60, trust_env=False).status_code == 200
    assert (a.home / "tls" / "key.pem").stat().st_mode & 0o077 == 0
    # A stranger has no record to know it by.
    strange = b.json("peers", "connect", a.url, check=False)
    assert (strange["Status"], strange["Step"]) == ("FAILED", "tls")
    b.cli("join", a.json("invite")["Link"], "--yes")
    for one, other in ((a, b), (b, a)):
        (peer,) = one.json("peers", "list")["Peers"]
        assert peer["host"] == other.url
        assert one.json("peers", "ping", peer["did"])["RTT"] > 0
    did = str(a.document["did"])
    b.cli("down")
    a.cli("down")
    shutil.rmtree(a.home / "tls")
    a.up()
    b.up()
    # Whoever starts says hello with its newest record; then the new certificate is the one that counts.
    wait_for(lambda: not b.json("peers", "ping", did, check=False).get("Error"), timeout_s=90)


def test_connect_finds_a_pinned_site_after_both_addresses_have_changed(sites):
    a, b = sites
    b.cli("join", a.json("invite")["Link"], "--yes")
    for site in (a, b):
        site.cli("down")
    for site in (a, b):
        site.up("--port", str(find_free_port()))
    assert b.json("peers", "ping", str(a.document["did"]), check=False)["Error"]

    b.cli("peers", "connect", a.url)

    for site, other in ((a, b), (b, a)):
        assert site.json("peers", "ping", str(other.document["did"]))["RTT"] > 0


def test_laptop_uses_exec_and_ssh_with_a_pinned_certificate(sites, tmp_path):
    site, _ = sites
    certificate = ssl.PEM_cert_to_DER_cert((site.home / "tls" / "certificate.pem").read_text())
    link = f"{site.url}#sha256={hashlib.sha256(certificate).hexdigest()}"
    environment = {"DMS_URL": link, "DMS_TOKEN": site.token, "HOME": str(tmp_path), "no_proxy": "*"}
    laptop = replace(site, home=tmp_path / "laptop", environment=environment)
    onboard_when_free(site)
    tree = make_ensemble("trap exit TERM; while :; do sleep 1; done")
    box = site.ask("/dms/node/deployment/new", Ensemble=tree)["EnsembleID"]
    try:
        wait_for(lambda: site.read(f"/deployments/{box}/")["status"] == "Running", timeout_s=120)
        for command in ("exec", "ssh"):
            assert laptop.cli(command, box, "--", "echo", "inside").stdout == "inside\n"
            refused = laptop.cli(
                "--url", f"{site.url}#sha256={'a' * 64}", command, box, "--", "true", check=False
            )
            assert refused.returncode and "intercepts" in refused.stderr
    finally:
        site.cli("delete", box, "--stop")
